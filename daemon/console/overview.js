// The first view: the state and the problems, the map, and the charts.

import { eventList } from './activity.js';
import { here, hrefWith } from './address.js';
import { read } from './api.js';
import { chart } from './chart.js';
import { element } from './dom.js';
import { bytes, capitalised, count, latency, rate, span, whole } from './format.js';
import { map, rebuild } from './map.js';
import { nextStep } from './next.js';
import { SEVERITIES, headline, problemCard } from './problems.js';
import { card, facts, faint, link, tabs, volumeLink, withNote } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

const SPANS = ['hour', 'day', 'month'];
/** Further ones are folded away, so that the map stays on the first screen. */
const PROBLEMS_SHOWN = 3;
const LINES = 4;
/** Events of the voters, which need nothing from the user. The page Activity has them. */
const ROUTINE = ['new-leader', 'group-changed'];

/** @type {import('./chart.js').Chart[]} */
const CHARTS = [
  {
    title: 'Requests per second',
    format: whole,
    lines: { read: it => it.per_second[0], write: it => it.per_second[1] },
  },
  {
    title: 'Throughput',
    format: rate,
    isBinary: true,
    lines: { read: it => it.bytes_per_second[0], write: it => it.bytes_per_second[1] },
  },
  {
    title: 'Latency',
    format: latency,
    lines: { read: it => it.latency_micros[0], write: it => it.latency_micros[1], flush: it => it.latency_micros[2] },
  },
  { title: 'Space', format: bytes, isBinary: true, lines: { free: it => it.free, usable: it => it.usable } },
];

/** @param {number | null} days */
function outlook(days) {
  if (days == null) return '';
  if (days < 1) return '; less than a day left';
  return days < 1000 ? `; ${span(days * 86400000)} left` : '; years left';
}

/** @param {Row} cluster */
function figures({ summary, volumes }) {
  const sum = (/** @type {string} */ field) =>
    volumes.reduce((/** @type {number} */ all, /** @type {Row} */ it) => all + (it[field] ?? 0), 0);
  const [used, sick] = [
    volumes.filter((/** @type {Row} */ it) => it.client),
    volumes.filter((/** @type {Row} */ it) => it.state !== 'healthy'),
  ];
  return element(
    'div.figures',
    { 'data-key': 'figures' },
    facts([
      ['Free for volumes', withNote(bytes(summary.free), `of ${bytes(summary.usable)}${outlook(summary.days_left)}`)],
      [
        'Hosts it can do without',
        withNote(
          `${summary.hosts.may_fail} of ${summary.hosts.count}`,
          `${summary.up} of ${count(summary.count, 'disk')} up`,
        ),
      ],
      [
        'Volumes',
        withNote(
          whole(volumes.length),
          `${whole(used.length)} in use; ${sick.length ? `${whole(sick.length)} not healthy` : `${bytes(sum('size'))} in all`}`,
        ),
      ],
      ['Load', withNote(rate(sum('throughput')), `${whole(sum('iops'))} IOPS`)],
    ]),
  );
}

function charts() {
  const chosen = SPANS.find(it => it === here().choices.span) ?? SPANS[0];
  const { value: period, error } = read(`charts/${chosen}/page.json`, 10000);
  const note = period && element('small', {}, `Means over ${span(period.step_ms)}`);
  return card(
    'Load and space',
    [
      note,
      tabs(
        'Time of the charts',
        SPANS.map(it => [capitalised(it), hrefWith({ span: it }), it === chosen]),
      ),
    ],
    period
      ? element(
          'div.charts',
          {},
          CHARTS.map(it => chart(it, period)),
        )
      : faint(error?.message ?? 'Reading…'),
    period?.points.length === 0 && faint('There are no figures yet.'),
  );
}

/** @param {Row[]} volumes */
function busiest(volumes) {
  const rows = volumes
    .filter(it => it.iops)
    .sort((a, b) => b.throughput - a.throughput)
    .slice(0, LINES);
  return card(
    'Busiest volumes',
    link('All volumes', ['volumes']),
    rows.length
      ? element(
          'ul.lines',
          {},
          rows.map(it =>
            element(
              'li',
              { 'data-key': it.name },
              element('span', {}, volumeLink(it.name)),
              [`${whole(it.iops)} IOPS`, rate(it.throughput), latency(it.latency ?? 0)].map(text =>
                element('small', {}, text),
              ),
            ),
          ),
        )
      : faint('No volume is busy.'),
  );
}

/** @type {import('./page.js').View} */
export function overview(cluster) {
  const { health, problems, summary } = cluster;
  // One of each kind comes first, so that six full disks do not hide a link that is down.
  const isFirst = (/** @type {Row} */ it) =>
    it.severity !== 'notice' && problems.find((/** @type {Row} */ other) => other.code === it.code) === it;
  const shown = problems.filter(isFirst).slice(0, PROBLEMS_SHOWN);
  const rest = problems.filter((/** @type {Row} */ it) => !shown.includes(it));
  const next = nextStep(cluster);
  const events = cluster.events.filter((/** @type {Row} */ it) => !ROUTINE.includes(it.kind));
  const cards = (/** @type {Row[]} */ all) => all.map(it => problemCard(cluster, it));
  return [
    element(
      `header.state.${SEVERITIES[health]}`,
      { 'data-key': 'state' },
      element(
        'h1',
        { 'aria-live': 'polite' },
        headline(cluster),
        health === 'healthy' && !next && element('span', {}, ' There is nothing to do.'),
      ),
      summary?.receivers === 0 &&
        element('small', {}, 'Nobody is told when a problem begins. ', link('Set up notifications', ['settings'])),
    ),
    problems.length > 0 &&
      element(
        'div.problems',
        { 'data-key': 'problems' },
        cards(shown),
        rest.length > 0 &&
          element(
            'details',
            { 'data-key': 'rest' },
            element('summary', {}, count(rest.length, shown.length ? 'more problem' : 'note')),
            cards(rest),
          ),
      ),
    next,
    summary && [figures(cluster), card('Hosts', link('All disks', ['hosts']), rebuild(cluster), map(cluster))],
    cluster.volumes?.length !== 0 && [
      charts(),
      element(
        'div.halves',
        { 'data-key': 'lists' },
        summary && busiest(cluster.volumes),
        card('Latest events', link('All events', ['activity']), eventList(events.slice(0, LINES))),
      ),
    ],
  ];
}
