// The page of a volume: its settings, clients, load, snapshots, backups and mirror.

import * as act from './actions.js';
import { api } from './api.js';
import { button, element, fill, fillFacts, withNote } from './dom.js';
import { bytes, chart, link, rate, time, volumeState, whole } from './format.js';
import { actions, number, table, text, word } from './table.js';

/** @typedef {import('./table.js').Row} Row */

/** @type {Row} */
let volume;

/** @param {string[]} names */
const links = names => names.flatMap(name => [link(name), ' ']);

const drawSnapshots = table('snapshots', [
  text('Snapshot', it => it.name, (name, it) => withNote(name, [it.protected && 'protected', it.owner].filter(Boolean).join(', '))),
  number('Taken', it => it.created_ms, time),
  number('Size', it => it.size, bytes),
  text('Clones', it => it.clones, links),
  actions(it => Object.entries({ Clone: act.clone, Restore: act.restore, Delete: act.deleteSnapshot })
    .map(([label, action]) => button(label, `${volume.name}@${it.name}, ID ${it.id}`, () => action(volume, it)))),
], 1, true);
const drawSchedules = table('schedules', [
  text('What', it => it.store ? `Backups in ${it.store}` : 'Snapshots'),
  text('Schedule', it => it.schedule ?? 'none'),
  number('Last', it => it.last_ms ?? 0, (ms, it) => [ms ? time(ms) : 'never', element('b', { class: 'bad' }, it.overdue ? ' overdue' : '')]),
  number('Verified', it => it.verified_ms, time),
]);
const drawBackups = table('backups', [
  text('Backup', it => it.name),
  word('Store', it => it.store),
  number('Taken', it => it.created_ms, time),
  number('Sent', it => it.sent, bytes),
  actions(it => button('Restore', `${it.name} from ${it.store}`, () => act.restoreBackup(it))),
], 2, true);

/** @param {Row} page */
export function drawVolume({ info, settings, row, load, schedules, jobs, mirror }) {
  volume = info;
  fill('name', info.name);
  fill('volume-actions', Object.entries({ Grow: act.grow, Limit: act.limit, Snapshot: act.snapshot, Clone: act.clone, Delete: act.deleteVolume })
    .map(([label, action]) => button(label, info.name, () => action(volume))));
  fillFacts('facts', [
    ['State', withNote(volumeState(info.state), info.state_reason)],
    ['Size', withNote(bytes(info.size), `${bytes(info.used)} used`)],
    ['Copies', withNote(whole(info.replication), info.encrypted ? 'encrypted' : '')],
    ['Clients', withNote(info.shared_by.join('; ') || info.in_use_by || 'none', `connections: ${row.connections}`)],
    ['Load', row.iops == null ? null : withNote(rate(row.throughput), `${whole(row.iops)} IOPS`)],
    ...settings,
    ['Clone of', info.parent && link(info.parent)],
    ['Mirror', mirror ? withNote(`${mirror.name}: ${mirror.role}`, mirror.copy_ms ? `copy of ${time(mirror.copy_ms)}` : 'no complete copy yet') : 'none'],
  ]);
  fill('volume-load', chart(load));
  drawSnapshots(info.snapshots);
  drawSchedules(schedules);
  fill('jobs', jobs.map((/** @type {Row} */ it) => element('li', {}, `${it.kind}: ${it.error ?? `${bytes(it.bytes)} copied`}`)));
}

/**
 * Each call reads the stores, which may cost money, so it is not repeated by itself.
 * @param {string} name
 */
export async function loadBackups(name) {
  const [backups, notes] = /** @type {[Row[], string[]]} */ ([[], []]);
  const note = (/** @type {Error} */ error) => void notes.push(error.message);
  drawBackups([]);
  fill('backups-note', 'Reading the stores…');
  const stores = /** @type {Row[]} */ ((await api('stores').catch(note))?.stores ?? []);
  fill('backup-actions', stores.filter(it => !it.read_only).map(it => button(`Back up to ${it.name}`, '', () => act.backUp(volume, it.name))));
  await Promise.all(stores.map(async ({ name: store }) => {
    const found = await api(`backups?${new URLSearchParams({ store, volume: name })}`).catch(note);
    for (const backup of found?.backups ?? []) backups.push({ ...backup, store });
  }));
  if (location.hash !== `#volume/${name}`) return;
  drawBackups(backups);
  fill('backups-note', notes.join(' ') || (stores.length ? '' : "There is no backup store; 'torusctl backup store add' adds one."));
}
