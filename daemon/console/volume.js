// The page of a volume: its state, settings, load, timeline and schedules.

import * as act from './actions.js';
import { transfers } from './activity.js';
import { read } from './api.js';
import { chart } from './chart.js';
import { element } from './dom.js';
import { bytes, capitalised, count, latency, rate, scheduleText, whole } from './format.js';
import { isUnused } from './next.js';
import { problemCard } from './problems.js';
import { REFRESH_MS } from './session.js';
import { table, text, word } from './table.js';
import { timeline } from './timeline.js';
import { usage } from './usage.js';
import { TRASH, backupAge, owner } from './volumes.js';
import {
  ago,
  card,
  facts,
  faint,
  fromApi,
  heading,
  link,
  volumeLink,
  volumeState,
  withCommands,
  withNote,
} from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

const MINUTE_MS = 60000;
/** @type {Record<string, string | undefined>} as in the form, where `volume info` has other words */
const SETTING_NAMES = {
  Class: 'Disks for new data',
  'Cold class': 'Disks for old data',
  'Cold code': 'Erasure code for old data',
  Home: 'Keeps a copy on',
  'History minimum': 'Guaranteed history',
  'History budget': 'Space for the history',
};

export const SCHEDULE_KIND = word('What', it => (it.store ? `Backups in ${it.store}` : 'Snapshots'));
/** @param {Row} schedule */
export const timedSchedule = ({ schedule, at, time_zone }) => [scheduleText(schedule), at && ` at ${at} ${time_zone}`];

/** @type {import('./table.js').Table} */
const SCHEDULES = {
  name: 'schedules',
  key: it => it.store ?? '@',
  sort: 'What',
  empty: 'It has no schedule.',
  columns: [
    SCHEDULE_KIND,
    text(
      'Schedule',
      it => it.schedule ?? '',
      (_, it) => withNote(timedSchedule(it), it.inherited && 'by default'),
    ),
    word(
      'Last',
      it => it.last_ms ?? 0,
      (backup_ms, it) => backupAge({ backup_ms, overdue: it.overdue }),
    ),
    word('Verified', it => it.verified_ms, ago),
  ],
};

/** @param {Row} page */
function details({ info, row, settings, mirror }) {
  return card(
    'Details',
    null,
    facts([
      ['State', withNote(volumeState(info.state), info.state_reason)],
      [
        'Used by',
        [owner(info) && element('div', {}, owner(info)), info.shared_by.join('; ') || info.in_use_by || 'nothing'],
      ],
      ['Last backup', backupAge(row)],
      ['Size', withNote(bytes(info.size), `${bytes(info.used)} used`)],
      [
        'Copies',
        withNote(
          whole(info.replication),
          info.hosts_may_fail != null && `${count(info.hosts_may_fail, 'host')} can fail safely`,
        ),
      ],
      ['Encryption', info.encrypted && 'on'],
      ...settings.map((/** @type {string[]} */ [name, text]) => [SETTING_NAMES[name] ?? name, text]),
      ['Clone of', info.parent && volumeLink(info.parent)],
      [
        'Mirror',
        mirror &&
          withNote(
            `${mirror.name}: ${mirror.role}`,
            mirror.copy_ms ? ['copy from ', ago(mirror.copy_ms)] : 'no complete copy yet',
          ),
      ],
    ]),
  );
}

/** @type {(cluster: Row, page: Row) => HTMLElement} */
function speed({ at_ms, problems }, { info, now, load, slowness }) {
  const hasCard = (/** @type {string} */ text) =>
    problems.some((/** @type {Row} */ it) => it.message === text && it.volumes.includes(info.name));
  const reasons = new Set(
    slowness.map((/** @type {string} */ it) => (hasCard(it) ? 'see the problem at the top of this page' : it)),
  );
  const from_ms = at_ms - load.length * MINUTE_MS;
  // The last minute is not over.
  const points = load
    .slice(0, -1)
    .map((/** @type {number[]} */ sums, /** @type {number} */ at) => ({
      at_ms: from_ms + (at + 0.5) * MINUTE_MS,
      sums,
    }));
  const lines = { read: (/** @type {Row} */ it) => it.sums[0] / 60, write: (/** @type {Row} */ it) => it.sums[1] / 60 };
  const kinds = ['read', 'write', 'flush'].map(
    kind =>
      /** @type {[string, import('./dom.js').Content]} */ ([
        capitalised(kind),
        withNote(
          `${whole(now[kind].iops)} per second`,
          now[kind].latency_micros != null && `${latency(now[kind].latency_micros)} each`,
        ),
      ]),
  );
  const calm = now.is_reported
    ? 'Nothing in the cluster is known to hold it back. If the times above are short, look at the program that uses it.'
    : now.in_use_by
      ? 'The program that uses it sends no figures.'
      : 'Nothing uses it.';
  return card(
    'Speed',
    null,
    chart(
      { title: 'Throughput', format: rate, isBinary: true, lines },
      { from_ms, until_ms: at_ms, step_ms: MINUTE_MS, points, events: [] },
    ),
    now.is_reported && facts(kinds),
    (now.in_use_by || reasons.size > 0) && element('h3', {}, 'Why is it slow?'),
    reasons.size
      ? element(
          'ul',
          {},
          [...reasons].map(it => element('li', {}, withCommands(capitalised(it)))),
        )
      : faint(calm),
  );
}

/** @type {(cluster: Row, name: string) => import('./dom.js').Content} */
const gone = (cluster, name) => [
  faint(cluster.volumes ? 'There is no such volume.' : 'It is not known while too few hosts answer.'),
  card(
    'Trash',
    null,
    fromApi('trash', it =>
      table(
        { ...TRASH, empty: 'It is not in the trash.' },
        it.volumes.filter((/** @type {Row} */ own) => own.name === name),
      ),
    ),
  ),
  timeline(cluster, name),
];

/** @type {import('./page.js').View} */
export function volume(cluster, [name = '']) {
  const { value: page, error } = read(`volumes/${encodeURIComponent(name)}/page.json`, REFRESH_MS);
  const title = [link('Volumes', ['volumes']), ` / ${name}`];
  if (page === undefined) return [heading(title), faint(error?.message ?? 'Reading…')];
  if (!page || !cluster.volumes) return [heading(title), gone(cluster, name)];
  const { info, row } = page;
  const own = { ...row, encrypted: info.encrypted, history_ms: info.history_ms };
  return [
    heading(
      title,
      volumeState(info.state),
      element(
        'div.buttons',
        {},
        info.state === 'damaged' && act.repair(own),
        act.snapshot([own]),
        act.backUp([own]),
        act.clone(own),
        act.grow(own),
        act.change(cluster, [own], { ...info, ...info.limits, replication: page.own_copies }),
        act.rename(own),
        info.parent && act.flatten(own),
        own.client && act.evict(own),
        act.remove(cluster, [own]),
      ),
    ),
    cluster.problems
      .filter((/** @type {Row} */ it) => it.volumes.includes(name))
      .map((/** @type {Row} */ it) => problemCard(cluster, { ...it, volumes: [] })),
    transfers(page.jobs),
    isUnused(row) && usage(own),
    element(
      'div.halves',
      { 'data-key': 'halves' },
      element(
        'div.view',
        {},
        details(page),
        card('Schedules', act.schedule(cluster, [own], page.schedules), table(SCHEDULES, page.schedules)),
      ),
      speed(cluster, page),
    ),
    timeline(cluster, name, own, info.snapshots),
    !isUnused(row) && usage(own),
  ];
}
