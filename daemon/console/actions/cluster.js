// The buttons for the settings of the cluster, and for its jobs.

import { query } from '../address.js';
import { ask } from '../dialog.js';
import { exactSize, exactTime, onOff, parseNumber, parseTime } from '../format.js';
import { user } from '../session.js';
import { action } from '../widgets.js';
import { settingsForm } from './settings.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../dialog.js').Values} Values */

const SWITCH = { choices: ['on', 'off'], show: onOff, parse: (/** @type {string} */ text) => text === 'on' };

/**
 * `off` is the word of the command for an empty field.
 * @type {(import('../dialog.js').Field & {command: string, off?: string, show: (value: any) => string, parse: (text: string) => unknown})[]}
 */
export const CLUSTER_SETTINGS = [
  { name: 'cluster_name', label: 'Name', command: 'cluster set name', off: '', show: String, parse: String },
  {
    name: 'heal_after_ms',
    label: 'Heal after',
    command: 'cluster set heal-after',
    off: 'off',
    show: exactTime,
    parse: parseTime,
    hint: 'How long a peer may be absent before its blocks are copied to others',
  },
  {
    name: 'rebuild_rate',
    label: 'Rebuild rate per second',
    command: 'cluster set rebuild-rate',
    off: 'auto',
    show: exactSize,
    parse: String,
    hint: 'The most bytes per second that each peer copies, like 50MiB',
  },
  {
    name: 'min_rebuild_rate',
    label: 'Minimum rate per second',
    command: 'cluster set min-rebuild-rate',
    off: 'auto',
    show: exactSize,
    parse: String,
    hint: 'What it copies even if that slows down clients',
  },
  {
    name: 'slow_peers',
    label: 'Slow peers',
    command: 'cluster set slow-peers',
    choices: ['skip', 'wait'],
    show: String,
    parse: String,
    hint: 'What writes do if a peer is slow, and no other can take its place',
  },
  { name: 'balance', label: 'Balance', command: 'cluster set balance', ...SWITCH, hint: 'Fill unequal hosts evenly' },
  {
    name: 'maintenance',
    label: 'Maintenance of all hosts',
    command: 'cluster maintenance',
    ...SWITCH,
    hint: 'While it is on, nothing is rebuilt',
  },
  {
    name: 'voters_max',
    label: 'Maximum voters',
    command: 'member voters',
    required: true,
    show: String,
    parse: parseNumber,
  },
];

/** @param {Row} present */
export const changeCluster = present =>
  action('Change', 'the cluster', 'set_cluster', () => {
    const fields = CLUSTER_SETTINGS.map(it => ({
      ...it,
      value: present[it.name] == null ? '' : it.show(present[it.name]),
    }));
    const changed = (/** @type {Values} */ values) => fields.filter(it => values[it.name] !== it.value);
    ask({
      title: 'Change the cluster',
      fields,
      commands: it => changed(it).map(({ command, name, off }) => [...command.split(' '), it[name] || off]),
      changes: it => [
        [
          'PATCH',
          'cluster',
          Object.fromEntries(
            changed(it).map(({ name, off, parse }) => [name, it[name] && it[name] !== off ? parse(it[name]) : null]),
          ),
        ],
      ],
    });
  });

/** @type {(settings: Row[], present: Row) => HTMLElement} */
export const changeDefaults = (settings, present) =>
  action('Change', 'the defaults', 'set_cluster', () => {
    const form = settingsForm(
      settings.map(it => ({ ...it, help: it.default })),
      present,
    );
    ask({
      title: 'Change the defaults for new volumes',
      fields: form.fields,
      commands: it => form.pairs(it).map(pair => ['cluster', 'set', ...pair]),
      changes: it => [['PATCH', 'cluster', { defaults: form.body(it) }]],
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
