// The buttons for volumes and snapshots. Volumes are addressed by their IDs, as a name may pass to another volume while a
// dialog is open. The rules are the daemon's: these only say beforehand what it would refuse.

import { groupsOf, scheduleOptions, schedulesForm } from './actions/schedules.js';
import { settingsForm } from './actions/settings.js';
import { lacksStore, withStores } from './actions/stores.js';
import { href } from './address.js';
import { request, sleep } from './api.js';
import { ask, given } from './dialog.js';
import { element } from './dom.js';
import { nameField as name } from './fields.js';
import { bytes, count, exactDate, time } from './format.js';
import { isAboutSpace } from './problems.js';
import { obstacle } from './session.js';
import { action, withCommands } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */
/** @typedef {import('./fields.js').Values} Values */
/** @typedef {import('./api.js').Change} Change */
/** @typedef {import('./fields.js').Field} Field */

/** @type {Field} the daemon reads its text */
const SIZE = { label: 'Size', name: 'size', hint: 'Like 20 GiB. Only what is written takes space', required: true };
/** @type {Field} */
const PURPOSE = {
  name: 'purpose',
  label: 'Purpose',
  width: 'wide',
  hint: 'It only fills in the settings below. You can change them later',
  choices: [
    ['', 'Anything: the defaults of the cluster'],
    ['work', 'Documents or a database: can be rewound'],
    ['archive', 'An archive: compressed, with weekly snapshots'],
    ['scratch', 'Scratch data: one copy, lost if its disk fails'],
  ],
  presets: {
    work: { history_ms: String(24 * 3600000), snapshots: 'daily:7' },
    archive: { compress: 'on', snapshots: 'weekly:4' },
    scratch: { replication: '1', home: 'follow', snapshots: 'off' },
  },
};
/** @param {Row} volume */
const path = volume => `volumes/id:${volume.id}`;
/** @param {Row[]} volumes */
export const names = volumes => volumes.map(it => /** @type {string} */ (it.name));
/** @param {Row[]} volumes */
const subject = volumes => (volumes.length === 1 ? volumes[0].name : count(volumes.length, 'volume'));

/** @type {(volumes: Row[], reason: (volume: Row) => string | false | null) => string | undefined} */
function firstReason(volumes, reason) {
  const [first, ...others] = volumes.filter(reason);
  return (
    first &&
    `${first.name} ${reason(first)}.${others.length ? ` It does not work for ${count(others.length, 'other volume')} either.` : ''}`
  );
}

/** @param {Row} volume */
const unavailable = volume => volume.state === 'unavailable' && `is unavailable, as ${volume.reason}`;
/** @param {Row} volume */
const inUse = volume => volume.client && `is in use by ${volume.client}`;
/** @param {Row} volume */
const lacksKey = volume =>
  volume.encrypted && !volume.client && 'is encrypted, and the console has no keys: use torusctl';

/**
 * The address of a volume that has just got its name. The figures of the pages follow a change within a few seconds.
 * @param {Row} volume
 */
async function pageOf({ name }) {
  const isKnown = () => request(`volumes/${encodeURIComponent(name)}/page.json`, {}, 2000).catch(() => true);
  for (let tries = 20; tries && !(await isKnown()); tries--) await sleep(250);
  return href(['volume', name]);
}

/** @param {Row} cluster */
export const create = cluster =>
  action(
    'Create a volume',
    '',
    'create_volume',
    () =>
      withStores(stores => {
        const settings = settingsForm(cluster, { isNew: true });
        const defaults = cluster.defaults.schedules;
        const schedules = schedulesForm(stores, { defaults, isNew: true, group: 'Snapshots and backups' });
        ask({
          title: 'Create a volume',
          fields: [name(), SIZE, PURPOSE, ...schedules.fields, ...settings.fields],
          commands: it => [
            ['volume', 'create', it.name, it.size, ...settings.options(it), ...scheduleOptions(schedules.body(it))],
          ],
          changes: it => [
            [
              'POST',
              'volumes',
              { name: it.name, size: it.size, settings: settings.body(it), schedules: schedules.body(it) },
            ],
          ],
          next: pageOf,
        });
      }),
    { style: 'primary' },
  );

export const importImage = () =>
  action('Import', 'an image', 'import_volume', () =>
    ask({
      title: 'Import an image',
      note: 'The volume can be used at once. The image must not change until it is copied.',
      fields: [
        {
          name: 'url',
          label: 'Address',
          hint: 'Of a raw image: nbd://, http:// or https://',
          required: true,
          codes: ['usage', 'failed', 'unavailable'],
        },
        name(),
      ],
      commands: it => [['volume', 'import', it.url, it.name]],
      changes: it => [['POST', 'imports', it]],
    }),
  );

/** @type {(cluster: Row, volumes: Row[], present?: Row) => HTMLElement} */
export const change = (cluster, volumes, present) =>
  action('Settings', `of ${subject(volumes)}`, 'set_volume', () => {
    const settings = settingsForm(cluster, { present });
    ask({
      title: `Change ${subject(volumes)}`,
      verb: 'Save',
      fields: settings.fields,
      commands: it =>
        settings.options(it).length ? [['volume', 'set', ...names(volumes), ...settings.options(it)]] : [],
      changes: it => volumes.map(volume => ['PATCH', path(volume), settings.body(it)]),
      subjects: names(volumes),
    });
  });

/** @type {(cluster: Row, volumes: Row[], present?: Row[]) => HTMLElement} */
export const schedule = (cluster, volumes, present) =>
  action('Schedule', subject(volumes), 'set_schedules', () =>
    withStores(stores => {
      const schedules = schedulesForm(stores, { defaults: cluster.defaults.schedules, present });
      const groups = (/** @type {Values} */ body) => groupsOf(volumes, body, Boolean(present));
      const members = (/** @type {Values} */ body) => groups(body).map(([own, others]) => [own.name, ...others]);
      ask({
        title: `Schedule ${subject(volumes)}`,
        verb: 'Save',
        note: 'A schedule deletes its oldest snapshots or backups when it has more than it keeps.',
        fields: schedules.fields,
        commands: it =>
          schedules.bodies(it).map(body => ['volume', 'set', ...members(body).flat(), ...scheduleOptions(body)]),
        changes: it =>
          schedules
            .bodies(it)
            .flatMap(body =>
              groups(body).map(
                ([own, together]) => /** @type {Change} */ (['PATCH', `${path(own)}/schedules`, { ...body, together }]),
              ),
            ),
        subjects: it => schedules.bodies(it).flatMap(body => members(body).map(group => group.join(', '))),
      });
    }),
  );

/** @param {Row[]} volumes */
export const snapshot = volumes =>
  action(
    'Snapshot',
    subject(volumes),
    'create_snapshot',
    () =>
      ask({
        title: `Snapshot ${subject(volumes)}`,
        fields: [name(exactDate(Date.now()).slice(0, 19).replace('T', '_').replaceAll(':', '-'))],
        commands: it => volumes.map(volume => ['snapshot', 'create', `${volume.name}@${it.name}`]),
        changes: it => volumes.map(volume => ['POST', `${path(volume)}/snapshots`, it]),
        subjects: names(volumes),
      }),
    { why: firstReason(volumes, unavailable) },
  );

/** @param {Row[]} volumes */
export const backUp = volumes =>
  action(
    'Back up',
    subject(volumes),
    'create_backup',
    () =>
      withStores(stores =>
        ask({
          title: `Back up ${subject(volumes)}`,
          verb: 'Back up',
          fields: [{ name: 'store', label: 'Backup store', choices: stores }],
          commands: it => [['backup', 'create', ...names(volumes), '--store', it.store]],
          changes: it => volumes.map(volume => ['POST', `backups/id:${volume.id}`, it]),
          subjects: names(volumes),
        }),
      ),
    { why: lacksStore() || firstReason(volumes, unavailable) },
  );

/** @type {(cluster: Row, volumes: Row[]) => string | undefined} */
function whyKept(cluster, volumes) {
  const clones = new Map(cluster.volumes.map((/** @type {Row} */ it) => [it.parent, it.name]));
  return firstReason(
    volumes,
    it =>
      inUse(it) ||
      (it.mirror && `belongs to mirror ${it.mirror}`) ||
      (clones.has(it.id) && `has the clone ${clones.get(it.id)}`) ||
      (it.protected && `has the protected snapshot ${it.protected}`),
  );
}

/** @type {(cluster: Row, volumes: Row[]) => HTMLElement} */
export const remove = (cluster, volumes) =>
  action(
    'Delete',
    subject(volumes),
    'delete_volume',
    () => {
      const snapshots = volumes.reduce((sum, it) => sum + it.snapshots, 0);
      // Disks purge the trash from 80 % on.
      const isShort =
        cluster.problems.some(isAboutSpace) || cluster.peers.some((/** @type {Row} */ it) => it.used > 0.75 * it.size);
      const label = `Delete ${count(snapshots, 'snapshot')} too, even if something reads from there`;
      ask({
        title: `Delete ${subject(volumes)}`,
        note: isShort
          ? 'Space is short, so a deleted volume may be purged from the trash at once.'
          : 'A deleted volume goes to the trash. You can bring it back for a week, unless its space is needed.',
        confirm: () => (isShort || volumes.length > 1) && subject(volumes),
        fields: snapshots ? [{ name: 'force', type: 'checkbox', label, required: true }] : [],
        commands: it => [['volume', 'delete', ...names(volumes), it.force ? '--force' : null]],
        changes: it =>
          volumes.map(volume => ['DELETE', `${path(volume)}?force=${Boolean(it.force && volume.snapshots)}`]),
        subjects: names(volumes),
      });
    },
    { why: whyKept(cluster, volumes) },
  );

/** @param {Row} volume */
export const grow = volume =>
  action(
    'Grow',
    volume.name,
    'resize_volume',
    () =>
      ask({
        title: `Grow ${volume.name}`,
        note: `It has ${bytes(volume.size)}. Grow its file system afterwards.`,
        fields: [{ ...SIZE, label: 'New size', codes: ['usage', 'unsafe', 'wrong-state', 'quota-exceeded'] }],
        commands: it => [['volume', 'resize', volume.name, it.size]],
        changes: it => [['POST', `${path(volume)}/resize`, it]],
      }),
    {
      why:
        volume.state === 'full'
          ? 'It is the cluster that is out of space, so a larger volume would not help. Add a disk, or delete data.'
          : firstReason([volume], it => unavailable(it) || lacksKey(it)),
    },
  );

/** @param {Row} volume */
export const rename = volume =>
  action('Rename', volume.name, 'rename_volume', () =>
    ask({
      title: `Rename ${volume.name}`,
      fields: [name(volume.name)],
      commands: it => [['volume', 'rename', volume.name, it.name]],
      changes: it => [['POST', `${path(volume)}/rename`, it]],
      next: pageOf,
    }),
  );

/** @type {(volume: Row, snapshot?: Row) => HTMLElement} */
export function clone(volume, snapshot) {
  const source = snapshot ? `${volume.name}@${snapshot.name}` : volume.name;
  return action(
    'Clone',
    source,
    'clone_volume',
    () =>
      ask({
        title: `Clone ${source}`,
        note: 'This makes a new volume with the same content at once. Only changes take space.',
        fields: [name()],
        commands: it => [['volume', 'clone', source, it.name]],
        changes: it => [['POST', `${path(volume)}/clone`, given({ ...it, snapshot: snapshot?.name })]],
      }),
    { why: firstReason(snapshot ? [] : [volume], unavailable) },
  );
}

/** @type {(name: string, ms?: number) => Field} */
const moment = (name, ms) => ({
  name,
  label: 'Time',
  value: ms ? exactDate(ms) : '',
  type: 'moment',
  hint: 'In the time zone of this browser',
  codes: ['usage', 'wrong-state'],
  required: true,
});

/** @type {(volume: Row, ms?: number) => HTMLElement} */
export const cloneAsOf = (volume, ms) =>
  action('Clone', `${volume.name} from its history`, 'clone_history', () =>
    ask({
      title: `Clone ${volume.name} as it was`,
      fields: [name(), moment('as_of', ms)],
      commands: it => [['volume', 'clone', volume.name, '--as-of', it.as_of, it.name]],
      changes: it => [['POST', `${path(volume)}/history/clone`, it]],
      outcome: it => `Done. It is as of ${time(it.as_of_ms)}.`,
    }),
  );

/** @type {(volume: Row, ms?: number) => HTMLElement} */
export const snapshotAsOf = (volume, ms) =>
  action('Keep', `a second of ${volume.name} as a snapshot`, 'create_snapshot', () =>
    ask({
      title: `Keep ${volume.name} as it was`,
      note: 'The second becomes a snapshot, which stays when the history expires.',
      fields: [name(), moment('as_of', ms)],
      commands: it => [['snapshot', 'create', `${volume.name}@${it.name}`, '--as-of', it.as_of]],
      changes: it => [['POST', `${path(volume)}/snapshots`, it]],
      outcome: it => `Done. It is as of ${time(it.created_ms)}.`,
    }),
  );

/** @type {(volume: Row, ms?: number) => HTMLElement} */
export const rewind = (volume, ms) =>
  action(
    'Rewind',
    volume.name,
    'rewind_volume',
    () =>
      ask({
        title: `Rewind ${volume.name}`,
        note: 'Its history keeps the present content, so another rewind can undo this one.',
        fields: [moment('to', ms)],
        commands: it => [['volume', 'rewind', volume.name, '--to', it.to]],
        changes: it => [['POST', `${path(volume)}/rewind`, it]],
        outcome: it => `Done. It is as of ${time(it.to_ms)}. To undo this, rewind to ${time(Date.parse(it.undo))}.`,
      }),
    { why: firstReason([volume], inUse) },
  );

/** @type {(label: string, volume: Row, more: Partial<import('./dialog.js').Action>, why?: string) => HTMLElement} */
const simple = (label, volume, more, why) =>
  action(
    label,
    volume.name,
    `${label.toLowerCase()}_volume`,
    () =>
      ask({
        title: `${label} ${volume.name}`,
        commands: () => [['volume', label.toLowerCase(), volume.name]],
        changes: () => [['POST', `${path(volume)}/${label.toLowerCase()}`]],
        ...more,
      }),
    { why },
  );

/** @param {Row} volume */
export const repair = volume =>
  simple('Repair', volume, {
    note: 'This fetches what its backups have of the lost data.',
    outcome: ({ fetched, left }) => [
      `${bytes(fetched)} came from backups. `,
      left
        ? element(
            'span.critical',
            {},
            withCommands(`Some data is still lost: 'torusctl volume info ${volume.name}' lists it.`),
          )
        : 'Nothing is lost now.',
    ],
  });

/** @param {Row} volume */
export const evict = volume =>
  simple('Evict', volume, {
    note: `This takes the volume away from ${volume.client}. Writes that it has not flushed are lost.`,
    confirm: () => volume.name,
  });

/** @param {Row} volume */
export const flatten = volume =>
  simple(
    'Flatten',
    volume,
    {
      note: 'This copies the data that it shares with the volume that it was cloned from. It then no longer needs that one.',
    },
    firstReason([volume], it => unavailable(it) || lacksKey(it)),
  );

/** @type {(volume: Row, snapshot: Row) => HTMLElement[]} */
export function ofSnapshot(volume, snapshot) {
  const [full, own] = [
    `${volume.name}@${snapshot.name}`,
    `${path(volume)}/snapshots/${encodeURIComponent(snapshot.name)}`,
  ];
  const protection = snapshot.protected ? 'Unprotect' : 'Protect';
  const needed =
    (snapshot.protected && 'It is protected.') ||
    (snapshot.clones.length > 0 && `It has the clone ${snapshot.clones[0]}.`);
  return [
    clone(volume, snapshot),
    action(
      'Roll back',
      `to ${full}`,
      'restore_snapshot',
      () =>
        ask({
          title: `Roll back to ${full}`,
          verb: 'Roll back',
          note: volume.history_ms
            ? `Everything written since ${time(snapshot.created_ms)} stays only in its history.`
            : `Everything written since ${time(snapshot.created_ms)} is lost, unless another snapshot has it.`,
          confirm: () => volume.name,
          commands: () => [['snapshot', 'restore', full]],
          changes: () => [['POST', `${own}/restore`]],
        }),
      { why: firstReason([volume], it => inUse(it) || lacksKey(it)) },
    ),
    action(
      protection,
      full,
      'protect_snapshot',
      () =>
        ask({
          title: `${protection} ${full}`,
          note: snapshot.protected
            ? 'It can then be deleted, also by a schedule.'
            : 'It cannot be deleted until it is unprotected.',
          commands: () => [['snapshot', protection.toLowerCase(), full]],
          changes: () => [['PATCH', own, { protected: !snapshot.protected }]],
        }),
      { why: snapshot.protected && obstacle('delete_snapshot') },
    ),
    action(
      'Delete',
      full,
      'delete_snapshot',
      () =>
        ask({
          title: `Delete ${full}`,
          confirm: () => snapshot.name,
          commands: () => [['snapshot', 'delete', full]],
          changes: () => [['DELETE', own]],
        }),
      { why: needed },
    ),
  ];
}

/** @param {Row} volume */
export const ofDeleted = volume => [
  action('Undelete', volume.name, 'undelete_volume', () =>
    ask({
      title: `Undelete ${volume.name}`,
      fields: [name(volume.name)],
      commands: it => [['volume', 'undelete', `id:${volume.id}`, '--as', it.name]],
      changes: it => [['POST', `trash/id:${volume.id}/undelete`, it]],
    }),
  ),
  action('Purge', volume.name, 'purge_volume', () =>
    ask({
      title: `Purge ${volume.name}`,
      note: 'Its data and its snapshots are deleted for good. Its backups stay.',
      confirm: () => volume.name,
      commands: () => [['volume', 'purge', `id:${volume.id}`]],
      changes: () => [['DELETE', `trash/id:${volume.id}`]],
    }),
  ),
];
