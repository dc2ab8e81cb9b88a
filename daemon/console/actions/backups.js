// The buttons for backups and default schedules.

import { query } from '../address.js';
import { ask, option } from '../dialog.js';
import { nameField } from '../fields.js';
import { count, time } from '../format.js';
import { action } from '../widgets.js';
import { scheduleOptions, schedulesForm } from './schedules.js';
import { withStores } from './stores.js';

/** @typedef {import('../api.js').Row} Row */

/** @type {(backup: Row, operation?: string) => string} */
const path = ({ name, store, origin }, operation = '') =>
  `backups/${name.split('@').map(encodeURIComponent).join('/')}${operation}${query({ store, origin })}`;
/** @param {Row} backup */
const words = ({ name, store, origin }) => [name, '--store', store, '--origin', origin.slice(0, 8)];
/** @type {(cluster: Row, backup: Row) => string | false} */
export const maker = (cluster, { origin }) =>
  origin !== cluster.group?.cluster && `made by cluster ${origin.slice(0, 8)}`;
/** @type {(cluster: Row, backup: Row) => string} */
const caution = (cluster, backup) =>
  maker(cluster, backup) ? ` The backup was ${maker(cluster, backup)}, not by this one.` : '';
/** @type {(cluster: Row, name: string) => boolean} */
const exists = (cluster, name) => cluster.volumes?.some((/** @type {Row} */ it) => it.name === name);

/**
 * `backups` are of one volume, the newest first, and each has its `store`.
 * @type {(cluster: Row, subject: string, backups: Row[]) => HTMLElement}
 */
export function restore(cluster, subject, backups) {
  const [{ volume }] = backups;
  const choices = backups.map((it, at) => /** @type {[string, string]} */ ([String(at), time(it.created_ms)]));
  return action('Restore', subject, 'restore_backup', () =>
    ask({
      title: `Restore ${subject}`,
      note: `This creates a new volume, which can be used at once.${caution(cluster, backups[0])}`,
      fields: [
        nameField(exists(cluster, volume) ? `${volume}-restored` : volume),
        { name: 'backup', label: 'As it was at', choices },
      ],
      commands: it => [['backup', 'restore', ...words(backups[Number(it.backup)]), '--as', it.name]],
      changes: it => [['POST', path(backups[Number(it.backup)], '/restore'), { name: it.name }]],
    }),
  );
}

/**
 * Restores the newest backups of many volumes under their own names.
 * @type {(cluster: Row, store: string, newest: Row[], then: () => void) => HTMLElement}
 */
export function restoreMany(cluster, store, newest, then) {
  const [subject, origins] = [count(newest.length, 'volume'), [...new Set(newest.map(it => it.origin))]];
  const names = (/** @type {string} */ origin) => newest.filter(it => it.origin === origin).map(it => it.name);
  const taken = newest.find(
    it => exists(cluster, it.volume) || newest.some(other => other !== it && other.volume === it.volume),
  );
  // The body of a request can have 64 KiB.
  const batches = origins.flatMap(origin =>
    names(origin).flatMap((_, at, all) => (at % 200 ? [] : { origin, names: all.slice(at, at + 200) })),
  );
  return action(
    'Restore',
    `the ${subject} selected`,
    'restore_backups',
    () =>
      ask({
        title: `Restore ${subject}`,
        note:
          'Each comes back from its newest backup, and can be used at once.' +
          (newest.some(it => maker(cluster, it))
            ? ' Those of another cluster get no schedules: restoring all missing volumes keeps them.'
            : ''),
        commands: () =>
          batches.map(it => ['backup', 'restore', ...it.names, '--store', store, '--origin', it.origin.slice(0, 8)]),
        changes: () => batches.map(it => ['POST', `stores/${encodeURIComponent(store)}/restore`, it]),
        subjects: batches.map(it => `${it.names[0]} and others`),
        outcome: () => void then(),
      }),
    { why: taken && `The name ${taken.volume} would be used twice. Restore that one by itself, under another name.` },
  );
}

/**
 * `missing` has the newest backup of each, and all are by one cluster.
 * @type {(cluster: Row, store: string, missing: Row[]) => HTMLElement}
 */
export function restoreAll(cluster, store, missing) {
  const [{ origin }, names] = [missing[0], new Set(missing.map(it => it.volume))];
  const title = [`Restore ${count(names.size, 'missing volume')}`, maker(cluster, missing[0])]
    .filter(Boolean)
    .join(' ');
  return action(
    title,
    '',
    'restore_backups',
    () =>
      ask({
        title,
        note: 'Each comes back from its newest backup, with its settings and schedules, and can be used at once. That includes those that were deleted on purpose.',
        commands: () => [['backup', 'restore', '--all', '--store', store, '--origin', origin.slice(0, 8)]],
        changes: () => [['POST', `stores/${encodeURIComponent(store)}/restore`, { all: true, origin }]],
      }),
    { style: 'primary' },
  );
}

/** @type {(cluster: Row, backup: Row, store: Row) => HTMLElement[]} */
export const ofBackup = (cluster, backup, store) => [
  restore(cluster, backup.name, [backup]),
  action('Verify', backup.name, 'verify_backup', () =>
    ask({
      title: `Verify ${backup.name}`,
      note: 'This reads the whole backup from its store.',
      commands: () => [['backup', 'verify', ...words(backup)]],
      changes: () => [['POST', path(backup, '/verify')]],
    }),
  ),
  action(
    'Delete',
    `backup ${backup.name}`,
    'delete_backup',
    () =>
      ask({
        title: `Delete backup ${backup.name}`,
        note: caution(cluster, backup),
        confirm: () => backup.volume,
        commands: () => [['backup', 'delete', ...words(backup)]],
        changes: () => [['DELETE', path(backup)]],
      }),
    { why: (store.read_only || store.append_only) && `Nothing can be deleted in ${store.name}.` },
  ),
];

/** @type {(transfer: Row, all: Row[]) => HTMLElement} */
export function cancelTransfer({ kind, volumes: [name] }, all) {
  const isBackup = kind === 'backup';
  const hasBackup = all.some(it => it.kind === 'backup' && it.volumes.includes(name));
  return action(
    'Cancel',
    `the ${kind} of ${name}`,
    'cancel_transfer',
    () =>
      ask({
        title: `Cancel the ${kind} of ${name}`,
        verb: 'Stop it',
        note: isBackup
          ? 'This stops all backups of the volume that are in progress.'
          : 'The volume then lacks what was not copied yet.',
        confirm: () => !isBackup && name,
        commands: () => [['backup', 'cancel', name, !isBackup && '--force']],
        changes: () => [['POST', `volumes/${encodeURIComponent(name)}/cancel`, { force: !isBackup }]],
      }),
    { why: !isBackup && hasBackup && 'Cancel its backup first.' },
  );
}

export const setDefault = () =>
  action('Set a default', '', 'set_default_schedules', () =>
    withStores(stores => {
      const schedules = schedulesForm(stores, {});
      ask({
        title: 'Set a default schedule',
        verb: 'Save',
        note: 'It is for all volumes that have none of their own, also future ones.',
        fields: [
          ...schedules.fields,
          {
            name: 'label',
            label: 'Only for volumes with this label',
            placeholder: 'All volumes',
            hint: 'Like team=web',
            width: 'wide',
            codes: ['usage'],
          },
        ],
        commands: it =>
          schedules.bodies(it).length
            ? [['backup', 'default', ...scheduleOptions(schedules.body(it)), ...option('label', it.label)]]
            : [],
        changes: it => [['PATCH', `schedules${query({ label: it.label })}`, schedules.body(it)]],
      });
    }),
  );
