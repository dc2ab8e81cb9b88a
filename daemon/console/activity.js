// What is running, what has happened, and who changed what.

import { cancelTransfer } from './actions/backups.js';
import { cancelJob } from './actions/cluster.js';
import { here, href, hrefWith, query } from './address.js';
import { failureText } from './api.js';
import { element } from './dom.js';
import { bytes, capitalised, time } from './format.js';
import { REFRESH_MS, user } from './session.js';
import { actions, number, table, text, word } from './table.js';
import {
  ago,
  badge,
  card,
  commas,
  explained,
  faint,
  filterBox,
  fromApi,
  heading,
  matches,
  now,
  tabs,
  volumeLink,
  withNote,
} from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

const HOUR_MS = 3600000;
/** @type {Record<string, number>} */
const HOURS = { day: 24, week: 7 * 24, all: Infinity };
/** The most that the API puts on a page. */
const CHANGES_MAX = 65535;

/** @param {number} ms */
const when = ms => withNote(time(ms), ago(ms));

/** @param {Row[]} events */
export const eventList = events =>
  events.length
    ? element(
        'ul.lines',
        {},
        events.map(it =>
          element(
            'li',
            {},
            element(`span.${it.severity}`, { title: it.message }, capitalised(it.message)),
            element('small', {}, ago(it.at_ms)),
          ),
        ),
      )
    : faint('There are none.');

/**
 * The backups, restores and imports among `all`, if there are any. The work of a mirror never ends.
 * @param {Row[]} all
 */
export function transfers(all) {
  const rows = all.filter(it => it.kind !== 'mirror');
  return (
    rows.length > 0 &&
    card(
      'In progress',
      null,
      table(
        {
          name: 'transfers',
          key: it => `${it.kind} ${it.store} ${it.volumes}`,
          sort: 'Volumes',
          empty: '',
          columns: [
            word(
              'What',
              it => capitalised(it.kind),
              (kind, it) => withNote(kind, it.store),
            ),
            text(
              'Volumes',
              it => it.volumes.join(),
              (_, it) =>
                withNote(commas(it.volumes.map(volumeLink)), it.error && element('span.warning', {}, it.error)),
            ),
            number('Copied', it => it.bytes, bytes),
            actions(it => it.volumes.length > 0 && cancelTransfer(it, rows)),
          ],
        },
        rows,
      ),
    )
  );
}

/** @type {(name: string, empty: string) => import('./table.js').Table} */
const jobs = (name, empty) => ({
  name,
  key: it => `${it.user} ${it.id}`,
  sort: '-Started',
  empty,
  columns: [
    word(
      'State',
      it => (it.cancelled ? 'cancelled' : it.state),
      state => badge({ succeeded: 'good', failed: 'warning' }[String(state)] ?? 'notice', state),
    ),
    text(
      'Job',
      it => capitalised(it.operation.replaceAll('_', ' ')),
      (what, it) => withNote(what, it.request),
    ),
    text('Details', it => (it.error ? failureText(it.error) : it.state === 'running' ? it.progress : null), explained),
    word('User', it => it.user),
    word('Started', it => it.started_ms, ago),
    actions(it => it.state === 'running' && cancelJob(it)),
  ],
});

/** @type {import('./table.js').Table} */
const EVENTS = {
  name: 'events',
  key: it => `${it.at_ms} ${it.message}`,
  sort: '-Time',
  empty: 'No event matches.',
  columns: [
    word('Time', it => it.at_ms, when),
    word(
      'Kind',
      it => it.kind,
      (kind, it) => badge(it.severity, kind),
    ),
    text('What', it => capitalised(it.message)),
  ],
};

/** @type {import('./table.js').Table} */
const CHANGES = {
  name: 'audit',
  key: it => String(it.number),
  sort: '-Time',
  empty: 'No change matches.',
  columns: [
    word('Time', it => it.at_ms, when),
    word(
      'User',
      it => it.user,
      (name, it) => withNote(name, it.host),
    ),
    text('Change', it => it.change, capitalised),
  ],
};

/** @type {(name: string, label: string, texts: Record<string, string>) => HTMLElement} */
function choice(name, label, texts) {
  const chosen = here().choices[name] ?? Object.keys(texts)[0];
  return tabs(
    label,
    Object.entries(texts).map(([value, text]) => [text, hrefWith({ [name]: value }), value === chosen]),
  );
}

/** It stays the same for an hour, so that what was read stays too. */
const since = () => Math.max(0, (Math.floor(now() / HOUR_MS) - (HOURS[here().choices.last] ?? HOURS.week)) * HOUR_MS);
const period = () => choice('last', 'Period', { week: 'Last week', day: 'Last day', all: 'All' });

/** @param {Row} cluster */
function events(cluster) {
  const { only = '' } = here().choices;
  const isWanted = (/** @type {Row} */ it) =>
    only === 'problems' ? it.severity !== 'notice' : !only || it.kind !== 'change';
  const draw = (/** @type {Row[]} */ all) =>
    table(
      EVENTS,
      all.filter(it => it.at_ms >= since() && isWanted(it) && matches([it.message, it.kind])),
    );
  return card(
    'Events',
    null,
    element(
      'div.tools',
      {},
      filterBox('Filter the events', 'Any word'),
      period(),
      choice('only', 'Kinds', { '': 'All kinds', cluster: 'Without changes', problems: 'Only problems' }),
    ),
    !user() && draw(cluster.events),
    fromApi('events', it => draw(it.events), 5000),
  );
}

const audit = () =>
  card(
    'Audit trail',
    null,
    element('div.tools', {}, filterBox('Filter the changes', 'User, host or any word'), period()),
    fromApi(`audit${query({ since_ms: since(), limit: CHANGES_MAX })}`, ({ changes, next }) => [
      next &&
        element(
          'p.warning',
          {},
          'There are more changes than this page can show, and the newest are missing. Choose a shorter period.',
        ),
      table(
        CHANGES,
        changes.filter((/** @type {Row} */ it) => matches([it.change, it.user, it.host])),
      ),
    ]),
  );

const allJobs = () =>
  card(
    'Jobs of the last day',
    null,
    faint('These are the changes by the console and the API.'),
    fromApi('jobs', it => table(jobs('jobs', 'There are none.'), it.jobs), 5000),
  );

const running = () =>
  user() &&
  fromApi(
    'jobs?state=running',
    it => it.jobs.length > 0 && card('Running jobs', null, table(jobs('running', ''), it.jobs)),
    REFRESH_MS,
  );

/** @type {import('./page.js').View} */
export const activity = (cluster, [part = '']) => [
  heading(
    'Activity',
    tabs(
      'Kinds of activity',
      Object.entries({ '': 'Events', jobs: 'Jobs', audit: 'Audit trail' }).map(([own, text]) => [
        text,
        href(own ? ['activity', own] : ['activity']),
        own === part,
      ]),
    ),
  ),
  transfers(cluster.transfers ?? []),
  part === 'jobs' ? allJobs() : [running(), part === 'audit' ? audit() : events(cluster)],
];
