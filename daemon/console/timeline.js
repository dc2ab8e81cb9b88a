// The history, the snapshots and the backups of a volume, in the order of time.

import { ofSnapshot } from './actions.js';
import { maker, ofBackup } from './actions/backups.js';
import { choose, here, query } from './address.js';
import { read } from './api.js';
import { element } from './dom.js';
import { bytes, time } from './format.js';
import { history } from './history.js';
import { user } from './session.js';
import { actions, number, table, text, word } from './table.js';
import { ago, card, commas, explained, faint, logInToSee, unreadable, volumeLink, withNote } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

/** @type {(cluster: Row, backup: Row, name: string) => string | false} */
function cautionOf(cluster, backup, name) {
  if (backup.current_volume)
    return backup.current_volume !== name && `of the volume that is now ${backup.current_volume}`;
  return maker(cluster, backup) || 'of a volume that is gone';
}

/**
 * The backups of a volume in all stores, and what is to be said about the reading.
 * @type {(cluster: Row, name: string, measures: boolean) => [Row[], import('./dom.js').Content[]]}
 */
function backupsOf(cluster, name, measures) {
  if (!user()) return [[], [logInToSee('its backups, and the space of its snapshots')]];
  const { value, error } = read('api/v1/stores');
  const [backups, notes] = /** @type {[Row[], import('./dom.js').Content[]]} */ ([[], []]);
  if (!value) notes.push(error ? unreadable('The backup stores', error) : faint('Reading the backup stores…'));
  for (const store of value?.stores ?? []) {
    const all = read(`api/v1/backups${query({ store: store.name })}`);
    const wanted = measures
      ? read(`api/v1/backups${query({ store: store.name, volume: name, measure: 'true' })}`)
      : all;
    const own = (wanted.value ?? all.value)?.backups.filter((/** @type {Row} */ it) =>
      [it.volume, it.current_volume].includes(name),
    );
    for (const backup of own ?? [])
      backups.push({ ...backup, store: store.name, place: store, caution: cautionOf(cluster, backup, name) });
    const texts = wanted.value?.warnings ?? [`Reading ${store.name}…`];
    notes.push(
      ...(wanted.error ? [unreadable(store.name, wanted.error)] : texts.map((/** @type {string} */ it) => faint(it))),
    );
  }
  return [backups, notes];
}

/**
 * The bytes that each snapshot would free, by its ID.
 * @type {(volume: Row, snapshots: Row[]) => [Map<number, number>, import('./dom.js').Content]}
 */
function spaceOf(volume, snapshots) {
  const { value, error } =
    user() && snapshots.length
      ? read(`api/v1/volumes/id:${volume.id}/snapshots?measure=true`)
      : { value: null, error: null };
  return [
    new Map(value?.snapshots.map((/** @type {Row} */ it) => [it.id, it.frees])),
    error && faint('The space of snapshots is not known. ', explained(error.message)),
  ];
}

/** @param {Row} snapshot */
const snapshotNote = ({ protected: isProtected, owner, clones }) =>
  commas(
    [isProtected && 'protected', owner, clones.length > 0 && ['cloned as ', commas(clones.map(volumeLink))]].filter(
      Boolean,
    ),
  );

/**
 * Without `volume`, the backups that are left of a name.
 * @type {(cluster: Row, name: string, volume?: Row, snapshots?: Row[]) => HTMLElement}
 */
export function timeline(cluster, name, volume, snapshots = []) {
  const measures = Boolean(here().choices.measure);
  const [backups, notes] = backupsOf(cluster, name, measures);
  const [frees, failure] = volume ? spaceOf(volume, snapshots) : [new Map()];
  const title = 'This reads the index of each backup from its store.';
  return card(
    'Timeline',
    backups.length > 0 &&
      !measures &&
      element('button', { title, onclick: () => choose({ measure: 'yes' }) }, 'Measure the backups'),
    volume && history(volume),
    table(
      {
        name: 'timeline',
        key: it => (it.store ? `${it.store} ${it.series} ${it.name}` : String(it.id)),
        sort: '-Taken',
        empty: notes.length ? '' : 'There are no snapshots and no backups.',
        columns: [
          word(
            'Taken',
            it => it.created_ms,
            ms => withNote(ago(ms), time(ms)),
          ),
          word(
            'Kind',
            it => (it.store ? `Backup in ${it.store}` : 'Snapshot'),
            (kind, it) => withNote(kind, it.caution && element('b', {}, it.caution)),
          ),
          text(
            'Name',
            it => it.name,
            (own, it) => withNote(own, it.store ? `added ${bytes(it.sent)}` : snapshotNote(it)),
          ),
          number('Size', it => it.size, bytes),
          number('Would free', it => (it.store ? it.frees : frees.get(it.id)), bytes),
          actions(it => (it.store ? ofBackup(cluster, it, it.place) : volume && ofSnapshot(volume, it))),
        ],
      },
      [...snapshots, ...backups],
    ),
    notes,
    failure,
  );
}
