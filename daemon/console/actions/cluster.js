// The buttons for the settings of the cluster, and for its jobs.

import { query } from '../address.js';
import { ask } from '../dialog.js';
import { bytes, duration, exactSize, exactTime, onOff } from '../format.js';
import { user } from '../session.js';
import { action } from '../widgets.js';
import { copyChoices, settingsForm } from './settings.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../fields.js').Values} Values */
/** @typedef {import('../fields.js').Field & {command: string, off?: string}} Setting `off` is the word for an empty field */

/** @type {import('../fields.js').Choice[]} */
const SWITCH = [
  ['on', 'On'],
  ['off', 'Off'],
];

/** @type {Setting[]} */
const SETTINGS = [
  { name: 'cluster_name', label: 'Name', command: 'cluster set name', off: '', placeholder: 'None', codes: ['usage'] },
  {
    name: 'heal_after_ms',
    label: 'Rebuild after',
    command: 'cluster set heal-after',
    type: 'time',
    unit: 'minutes',
    off: 'off',
    placeholder: 'Never',
    hint: 'How long a disk may be down before its copies are made again elsewhere',
  },
  {
    name: 'rebuild_rate',
    label: 'Fastest rebuild, per second',
    command: 'cluster set rebuild-rate',
    type: 'size',
    unit: 'MiB',
    off: 'auto',
    placeholder: 'Automatic',
    hint: 'The most that each disk copies',
  },
  {
    name: 'min_rebuild_rate',
    label: 'Slowest rebuild, per second',
    command: 'cluster set min-rebuild-rate',
    type: 'size',
    unit: 'MiB',
    off: 'auto',
    placeholder: 'Automatic',
    hint: 'What it copies even if that slows down volumes',
  },
  {
    name: 'slow_peers',
    label: 'If a disk is slow',
    command: 'cluster set slow-peers',
    choices: [
      ['skip', 'Write without it'],
      ['wait', 'Wait for it'],
    ],
    hint: 'Only if no other disk can take its place',
  },
  { name: 'balance', label: 'Fill unequal hosts evenly', command: 'cluster set balance', choices: SWITCH },
  {
    name: 'maintenance',
    label: 'Maintenance of all hosts',
    command: 'cluster maintenance',
    choices: SWITCH,
    hint: 'While it is on, nothing is rebuilt',
  },
  {
    name: 'voters_max',
    label: 'Most voters',
    command: 'member voters',
    type: 'number',
    required: true,
    hint: 'They keep the list of volumes. More than half of them must be up',
  },
];

/** @param {Row} present */
const fieldsOf = present =>
  SETTINGS.map(it => ({
    ...it,
    value: it.choices === SWITCH ? onOff(present[it.name]) : String(present[it.name] ?? ''),
  }));

/** @type {(present: Row) => [label: string, text: string][]} */
export const describeCluster = present =>
  fieldsOf(present).map(({ label, value, type, choices, placeholder = '' }) => {
    const amount =
      value && (type === 'time' ? duration(Number(value)) : type === 'size' ? bytes(Number(value)) : value);
    return [label, choices?.find(([own]) => own === value)?.[1] ?? (amount || placeholder)];
  });

/** @type {(setting: Setting, value: string) => string | undefined} */
const word = ({ type, off }, value) =>
  !value ? off : type === 'time' ? exactTime(Number(value)) : type === 'size' ? exactSize(Number(value)) : value;
/** @type {(setting: Setting, value: string) => unknown} */
const json = ({ type, choices }, value) =>
  !value ? null : type ? Number(value) : choices === SWITCH ? value === 'on' : value;

/** @param {Row} present */
export const changeCluster = present =>
  action('Change', 'the cluster', 'set_cluster', () => {
    const fields = fieldsOf(present);
    const changed = (/** @type {Values} */ values) => fields.filter(it => values[it.name] !== it.value);
    ask({
      title: 'Change the cluster',
      verb: 'Save',
      fields,
      commands: it => changed(it).map(own => [...own.command.split(' '), word(own, it[own.name])]),
      changes: it => [
        ['PATCH', 'cluster', Object.fromEntries(changed(it).map(own => [own.name, json(own, it[own.name])]))],
      ],
    });
  });

/** @type {(cluster: Row, present: Row) => HTMLElement} */
export const changeDefaults = (cluster, present) =>
  action('Change', 'the defaults', 'set_cluster', () => {
    const form = settingsForm(cluster, { present, areDefaults: true });
    ask({
      title: 'Change the defaults for new volumes',
      verb: 'Save',
      note: 'Existing volumes do not change.',
      fields: form.fields,
      commands: it => form.pairs(it).map(pair => ['cluster', 'set', ...pair]),
      changes: it => [['PATCH', 'cluster', { defaults: form.body(it) }]],
    });
  });

/** @param {Row} cluster */
export const changeCopies = cluster =>
  action('Copies', 'of all volumes', 'set_ring', () => {
    const value = String(cluster.defaults.replication);
    ask({
      title: 'Change the default number of copies',
      verb: 'Save',
      note: 'It also applies to the existing volumes that have no number of their own. Their copies are made or deleted in the background.',
      fields: [
        {
          name: 'copies',
          label: 'Copies',
          value,
          choices: copyChoices(cluster),
          codes: ['usage', 'unsafe', 'no-space'],
        },
      ],
      commands: it => (it.copies === value ? [] : [['cluster', 'set', 'copies', it.copies]]),
      changes: it => [['PATCH', 'ring', { replication: Number(it.copies) }]],
    });
  });

/**
 * Backups, restores and imports have buttons of their own.
 * @param {Row} job
 */
export function cancelJob({ id, operation, request, user: owner }) {
  const isDrain = operation === 'drain_peer';
  const why =
    !isDrain && operation !== 'scrub'
      ? 'Only a drain or a scrub can be cancelled here.'
      : owner !== user()?.user && !user()?.user.startsWith('admin/') && 'Only an admin can cancel the jobs of others.';
  return action(
    'Cancel',
    request,
    'cancel_job',
    () =>
      ask({
        title: `Cancel the ${isDrain ? 'drain' : 'scrub'}`,
        verb: 'Stop it',
        commands: () => (isDrain ? [['peer', 'add', decodeURIComponent(request.split('/').at(-2))]] : []),
        keys: 'Ctrl-C',
        changes: () => [['POST', `jobs/${id}/cancel${query({ user: owner })}`, {}]],
      }),
    { why },
  );
}
