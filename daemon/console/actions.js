// What the console can do. Volumes are addressed by their IDs, as a name may pass to another volume while a dialog is open.

import { ask } from './dialog.js';
import { bytes, time } from './format.js';

/** @typedef {import('./table.js').Row} Row */

const name = (value = '') => ({ label: 'Name', name: 'name', value });
const size = { label: 'Size, like 20GiB', name: 'size' };
/** @param {Row} volume */
const path = volume => `volumes/id:${volume.id}`;

export const create = () => ask({
  title: 'Create a volume',
  fields: [name(), size],
  command: it => ['volume', 'create', it.name, it.size],
  change: it => ['POST', 'volumes', it],
});

/** @param {Row} volume */
export const grow = volume => ask({
  title: `Grow ${volume.name}`,
  note: `It has ${bytes(volume.size)}. Grow its file system afterwards.`,
  fields: [size],
  command: it => ['volume', 'resize', volume.name, it.size],
  change: it => ['POST', `${path(volume)}/resize`, it],
});

/** @param {Row} volume */
export function limit(volume) {
  const rate = volume.limits.bytes_per_second ?? 0;
  ask({
    title: `Limit ${volume.name}`,
    note: '0 is no limit.',
    fields: [
      { label: 'Requests per second', name: 'iops', type: 'number', min: '0', value: volume.limits.iops ?? 0 },
      { label: 'Bytes per second, like 100MiB', name: 'rate', value: rate && (rate % 2 ** 20 ? `${rate}B` : `${rate / 2 ** 20}MiB`) },
    ],
    command: it => ['volume', 'set', volume.name, '--iops', it.iops, '--bandwidth', it.rate],
    change: it => ['PATCH', path(volume), { iops: Number(it.iops), bytes_per_second: it.rate === '0' ? 0 : it.rate }],
  });
}

/** @param {Row} volume */
export const snapshot = volume => ask({
  title: `Snapshot ${volume.name}`,
  fields: [name()],
  command: it => ['snapshot', 'create', `${volume.name}@${it.name}`],
  change: it => ['POST', `${path(volume)}/snapshots`, it],
});

/** @type {(volume: Row, snapshot?: Row) => void} */
export function clone(volume, snapshot) {
  const source = snapshot ? `${volume.name}@${snapshot.name}` : volume.name;
  ask({
    title: `Clone ${source}`,
    fields: [name()],
    command: it => ['volume', 'clone', source, it.name],
    change: it => ['POST', `${path(volume)}/clone`, { ...it, snapshot: snapshot?.name }],
  });
}

/** @type {(volume: Row, snapshot: Row) => void} */
export const restore = (volume, snapshot) => ask({
  title: `Restore ${volume.name}@${snapshot.name}`,
  note: `Everything written since ${time(snapshot.created_ms)} is lost, unless another snapshot has it.`,
  confirm: volume.name,
  command: () => ['snapshot', 'restore', `${volume.name}@${snapshot.name}`],
  change: () => ['POST', `${path(volume)}/snapshots/${snapshot.name}/restore`],
});

/** @type {(volume: Row, snapshot: Row) => void} */
export const deleteSnapshot = (volume, snapshot) => ask({
  title: `Delete ${volume.name}@${snapshot.name}`,
  confirm: snapshot.name,
  command: () => ['snapshot', 'delete', `${volume.name}@${snapshot.name}`],
  change: () => ['DELETE', `${path(volume)}/snapshots/${snapshot.name}`],
});

/** @param {Row} volume */
export const deleteVolume = volume => ask({
  title: `Delete ${volume.name}`,
  note: 'It goes to the trash with its snapshots. You can bring it back for a week, unless its space is needed.',
  command: () => ['volume', 'delete', volume.name, '--force'],
  change: () => ['DELETE', `${path(volume)}?force=true`],
});

/** @param {Row} volume */
export const undelete = volume => ask({
  title: `Undelete ${volume.name}`,
  fields: [name(volume.name)],
  command: it => ['volume', 'undelete', `id:${volume.id}`, '--as', it.name],
  change: it => ['POST', `trash/id:${volume.id}/undelete`, it],
});

/** @type {(volume: Row, store: string) => void} */
export const backUp = (volume, store) => ask({
  title: `Start a backup of ${volume.name}`,
  command: () => ['backup', 'create', volume.name, '--store', store],
  change: () => ['POST', `backups/id:${volume.id}`, { store }],
});

/** @param {Row} backup */
export const restoreBackup = ({ name: backup, volume, store, origin }) => ask({
  title: `Restore ${backup}`,
  note: 'This creates a new volume, which can be used at once.',
  fields: [name(`${volume}-restored`)],
  command: it => ['backup', 'restore', backup, '--store', store, '--origin', origin.slice(0, 8), '--as', it.name],
  change: it => ['POST', `backups/${backup.replace('@', '/')}/restore?${new URLSearchParams({ store, origin })}`, it],
});

/** @param {Row} peer */
export const drain = peer => ask({
  title: `Drain peer ${peer.id}`,
  note: `All blocks in ${peer.data_dir} on ${peer.host} move to other disks. Keep it running until they have.`,
  command: () => ['peer', 'drain', String(peer.id)],
  change: () => ['POST', `peers/${peer.id}/drain`],
});

/** @param {Row} peer */
export const add = peer => ask({
  title: `Add peer ${peer.id}`,
  note: 'It gets its share of all blocks.',
  command: () => ['peer', 'add', String(peer.id)],
  change: () => ['POST', `peers/${peer.id}/add`],
});
