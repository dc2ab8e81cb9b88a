// The backups in each store, whether or not their volumes exist; default schedules; and mirrors.

import * as act from './actions/backups.js';
import { addMirror, followMirror, ofMirror } from './actions/mirrors.js';
import { addStore } from './actions/stores.js';
import { transfers } from './activity.js';
import { here, hrefWith, query } from './address.js';
import { element } from './dom.js';
import { bytes, span, whole } from './format.js';
import { actions, number, table, text, word } from './table.js';
import { SCHEDULE_KIND, timedSchedule } from './volume.js';
import {
  ago,
  badge,
  card,
  commas,
  faint,
  filterBox,
  fromApi,
  heading,
  link,
  matches,
  now,
  tabs,
  volumeLink,
  withNote,
} from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

/** @type {Set<string>} */
const selection = new Set();

/**
 * One row for each volume, whatever its names were: its newest backup, and `all`, the newest first.
 * @type {(cluster: Row, store: string, backups: Row[]) => Row[]}
 */
function byVolume(cluster, store, backups) {
  const names = new Set(cluster.volumes?.map((/** @type {Row} */ it) => it.name));
  const [rows, keys] = [/** @type {Map<string, Row>} */ (new Map()), new Set()];
  for (const backup of [...backups].sort((a, b) => b.created_ms - a.created_ms)) {
    const { series, volume, current_volume, name } = backup;
    if (!rows.has(series)) {
      const maker = act.maker(cluster, backup);
      const key = maker ? `${volume}, ${maker}` : volume;
      const isOlder = keys.has(key);
      keys.add(key);
      // Only the cluster that still makes them knows which volume they belong to.
      const presence = names.has(current_volume) ? 'present' : names.has(volume) ? 'name in use' : 'missing';
      rows.set(series, { ...backup, key: isOlder ? name : key, maker, isOlder, presence, all: [] });
    }
    rows.get(series)?.all.push({ ...backup, store });
  }
  return [...rows.values()];
}

/** @param {Row} row */
function presenceOf({ presence, volume, current_volume, isOlder }) {
  if (presence === 'present') return current_volume === volume ? 'yes' : ['as ', volumeLink(current_volume)];
  return withNote(
    presence === 'missing' ? badge('notice', presence) : 'a volume has this name',
    isOlder && element('span.warning', {}, 'an older volume of this name; restore it by itself'),
  );
}

/** @type {(cluster: Row, store: string, listed: Row) => import('./dom.js').Content} */
function contents(cluster, store, { backups, warnings }) {
  const all = byVolume(cluster, store, backups);
  const [found, missing] = [all.filter(it => matches([it.key])), all.filter(it => it.presence === 'missing')];
  const chosen = found.filter(it => selection.has(it.key));
  const origins = [...new Set(missing.map(it => it.origin))];
  return [
    warnings.map((/** @type {string} */ it) => element('p.warning', {}, it)),
    element(
      'div.tools',
      { 'data-key': 'tools' },
      filterBox('Filter the backups', 'Volume'),
      element(
        'div.selected',
        {},
        chosen.length
          ? [
              element('b', {}, `${whole(chosen.length)} selected`),
              act.restoreMany(cluster, store, chosen, () => selection.clear()),
            ]
          : origins.map(origin =>
              act.restoreAll(
                cluster,
                store,
                missing.filter(it => it.origin === origin),
              ),
            ),
      ),
    ),
    table(
      {
        name: 'backups',
        key: it => it.key,
        sort: 'In this cluster',
        empty: backups.length ? 'No backup matches.' : 'This store has no backups.',
        selection,
        columns: [
          text(
            'Volume',
            it => it.volume,
            (name, it) => withNote(volumeLink(name), it.maker),
          ),
          word(
            'In this cluster',
            it => `${it.presence} ${it.volume}`,
            (_, it) => presenceOf(it),
          ),
          number('Newest', it => it.created_ms, ago),
          number('Oldest', it => it.all.at(-1).created_ms, ago),
          number('Backups', it => it.all.length, whole),
          number('Size', it => it.size, bytes),
          actions(it => act.restore(cluster, it.key, it.all)),
        ],
      },
      found,
    ),
  ];
}

/** @param {Row[]} all */
const chosenStore = all => all.find(it => it.name === here().choices.store) ?? all[0];
/** @param {Row} store */
const listing = store => `backups${query({ store: store.name })}`;

/** A store is slow to read, so that begins before the cluster is known. */
export const readStoreAhead = () =>
  fromApi('stores', ({ stores }) => stores.length > 0 && fromApi(listing(chosenStore(stores)), () => null));

/** @type {(cluster: Row, all: Row[]) => import('./dom.js').Content} */
function stores(cluster, all) {
  const store = chosenStore(all);
  if (!store)
    return faint(
      'Backups need a store: an S3 bucket, an SSH server or a shared folder. After a disaster, add the one that has the backups, and they appear here.',
    );
  return [
    element(
      'div.tools',
      { 'data-key': 'stores' },
      tabs(
        'Stores',
        all.map(it => [it.name, hrefWith({ store: it.name }), it === store]),
      ),
      element('small', {}, store.url),
    ),
    fromApi(listing(store), it => contents(cluster, store.name, it)),
  ];
}

/** @type {import('./table.js').Table} */
const DEFAULTS = {
  name: 'defaults',
  key: it => `${it.label} ${it.store}`,
  sort: 'For',
  empty: 'There are none, so a volume has only the schedules that were set for it.',
  columns: [
    text(
      'For',
      it => it.label ?? '',
      label => (label ? link(label, ['volumes'], { q: label }) : 'all volumes'),
    ),
    SCHEDULE_KIND,
    text(
      'Schedule',
      it => it.schedule,
      (_, it) => timedSchedule(it),
    ),
  ],
};

/** @type {(cluster: Row) => import('./table.js').Table} */
const mirrors = ({ problems }) => ({
  name: 'mirrors',
  key: it => it.name,
  sort: 'Mirror',
  empty: 'There are none. A mirror keeps copies of volumes in a second cluster.',
  columns: [
    text(
      'Mirror',
      it => it.name,
      (name, it) => withNote(name, commas(it.volumes.map(volumeLink))),
    ),
    word(
      'This side',
      it => it.role,
      (role, it) => withNote(role, `through ${it.store}`),
    ),
    word(
      'Lag',
      it => (it.copy_ms ? now() - it.copy_ms : Infinity),
      (ms, it) => {
        const severity =
          problems.find((/** @type {Row} */ own) => own.code.startsWith('mirror-') && own.subject === it.name)
            ?.severity ?? 'good';
        return withNote(
          badge(severity, it.copy_ms ? span(ms) : 'no complete copy yet'),
          `sent every ${span(it.every_ms)}`,
        );
      },
    ),
    actions(ofMirror),
  ],
});

/** @type {import('./page.js').View} */
export const backups = cluster => [
  heading('Backups', element('div.buttons', {}, addStore())),
  transfers(cluster.transfers ?? []),
  card(
    'Backup stores',
    null,
    fromApi('stores', it => stores(cluster, it.stores)),
  ),
  card(
    'Default schedules',
    act.setDefault(),
    fromApi('schedules', it => table(DEFAULTS, it.defaults)),
  ),
  card(
    'Mirrors',
    element('div.buttons', {}, followMirror(), addMirror(cluster)),
    table(mirrors(cluster), cluster.mirrors ?? []),
  ),
];

addEventListener('hashchange', () => selection.clear());
