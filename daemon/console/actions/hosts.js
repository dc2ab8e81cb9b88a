// The buttons for hosts and their disks.

import { query } from '../address.js';
import { ask } from '../dialog.js';
import { element } from '../dom.js';
import { exactTime, shellLine, whole } from '../format.js';
import { action, shell } from '../widgets.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../fields.js').Field} Field */

/** @param {Row} peer its name in commands */
export const handle = peer => String(peer.id ?? peer.uuid);
/** @param {Row} [peer] in other states, it may come back by itself */
export const hasFailed = peer => ['down', 'failed', 'missing'].includes(peer?.state);
/** @param {Row} peer */
const down = peer => peer.state !== 'up' && `It is ${peer.state}.`;
/** @type {(peer: Row) => Field[]} */
const force = peer =>
  peer.state === 'up'
    ? []
    : [
        {
          name: 'force',
          type: 'checkbox',
          required: hasFailed(peer),
          label: 'It is gone for good: rebuild its data from the other copies',
          hint: 'This does not check that enough disks, hosts and space are left. It is refused if the disk has the last copy of any data.',
        },
      ];

/** @param {Row} peer */
export const drain = peer =>
  action(
    'Drain',
    `disk ${handle(peer)}`,
    'drain_peer',
    () =>
      ask({
        title: `Drain disk ${handle(peer)}`,
        note: `All data in ${peer.data_dir} on ${peer.host} moves to other disks. Keep it running until then.`,
        commands: () => [['peer', 'drain', handle(peer)]],
        changes: () => [['POST', `peers/${handle(peer)}/drain`]],
      }),
    { why: down(peer) },
  );

/** @type {(peers: Row[], style?: string) => HTMLElement} */
export function add(peers, style) {
  const subject = `disk ${peers.map(handle).join(', ')}`;
  return action(
    'Add',
    subject,
    'add_peer',
    () =>
      ask({
        title: `Add ${subject}`,
        note: 'Each disk gets its share of the data.',
        commands: () => [['peer', 'add', ...peers.map(handle)]],
        changes: () => peers.map(peer => ['POST', `peers/${handle(peer)}/add`]),
        subjects: peers.map(handle),
      }),
    { style, why: peers.map(down).find(Boolean) },
  );
}

/** @param {Row} peer */
export const remove = peer =>
  action('Remove', `disk ${handle(peer)}`, 'remove_peer', () =>
    ask({
      title: `Remove disk ${handle(peer)}`,
      note: `The disk at ${peer.address} leaves the cluster for good, once other disks have its data.`,
      fields: force(peer),
      confirm: () => `disk ${handle(peer)}`,
      commands: it => [['peer', 'remove', handle(peer), it.force ? '--force' : null]],
      changes: it => [['DELETE', `peers/${handle(peer)}${query({ force: it.force && 'true' })}`]],
    }),
  );

/** @type {(old: Row, spare: Row) => HTMLElement} */
export const replace = (old, spare) =>
  action(
    'Replace',
    `disk ${handle(old)} with disk ${handle(spare)}`,
    'replace_peer',
    () =>
      ask({
        title: `Replace disk ${handle(old)} with disk ${handle(spare)}`,
        note: `The empty disk in ${spare.data_dir} gets the data of disk ${handle(old)}, which leaves the cluster for good.`,
        fields: force(old),
        confirm: () => `disk ${handle(old)}`,
        commands: it => [['peer', 'replace', handle(old), handle(spare), it.force ? '--force' : null]],
        changes: it => [['POST', `peers/${handle(old)}/replace`, { new: handle(spare), force: Boolean(it.force) }]],
      }),
    { style: 'primary' },
  );

/** @type {(host: string, style?: string) => HTMLElement} */
export const beginMaintenance = (host, style) =>
  action(
    'Start maintenance',
    `on ${host}`,
    'begin_maintenance',
    () =>
      ask({
        title: `Start maintenance on ${host}`,
        note: 'While it lasts, the data of this host is not rebuilt elsewhere, and its warnings cause no notifications.',
        fields: [{ name: 'time', label: 'For how long', type: 'time', value: '3600000', required: true }],
        commands: it => [['cluster', 'maintenance', 'on', '--host', host, '--for', exactTime(Number(it.time))]],
        changes: it => [['PUT', `peers/${encodeURIComponent(host)}/maintenance`, { for_ms: Number(it.time) }]],
      }),
    { style },
  );

/** @type {(host: string, style?: string) => HTMLElement} */
export const endMaintenance = (host, style) =>
  action(
    'End maintenance',
    `on ${host}`,
    'end_maintenance',
    () =>
      ask({
        title: `End maintenance on ${host}`,
        commands: () => [['cluster', 'maintenance', 'off', '--host', host]],
        changes: () => [['DELETE', `peers/${encodeURIComponent(host)}/maintenance`]],
      }),
    { style },
  );

export const scrub = () =>
  action('Scrub', 'all disks', 'scrub', () =>
    ask({
      title: 'Scrub all disks',
      note: 'This reads and verifies every copy now, and repairs damaged ones. The cluster also does so by itself, slowly.',
      commands: () => [['scrub']],
      changes: () => [['POST', 'scrubs', {}]],
      outcome: ({ verified_copies, damaged_copies, unrepaired_copies, lost, silent_peers }) => [
        `Done. Copies verified: ${whole(verified_copies)}; damaged: ${whole(damaged_copies)}.`,
        unrepaired_copies > 0 &&
          element('span.warning', {}, `Copies that are not repaired: ${whole(unrepaired_copies)}.`),
        lost > 0 && element('span.critical', {}, `Blocks without an intact copy: ${whole(lost)}.`),
        silent_peers.length > 0 &&
          element('span.warning', {}, `Disks that did not answer: ${silent_peers.map(handle).join(', ')}.`),
      ],
    }),
  );

/** A ticket has this many addresses at most. One that answers is enough. */
const ADDRESSES_MAX = 3;

/** @type {(cluster: Row, token: string) => string} */
function joinCommand({ peers, daemon }, token) {
  const up = /** @type {Row[]} */ (peers).filter(it => it.state === 'up');
  const ofHosts = up.filter((it, at) => up.findIndex(other => other.host === it.host) === at).map(it => it.address);
  const addresses = ofHosts.length ? ofHosts.slice(0, ADDRESSES_MAX) : [daemon];
  return shellLine(['sudo', 'torusctl', 'host', 'join', `${token}@${addresses.join(',')}`, 'DEVICE']);
}

/** @param {string} command */
export const joinHelp = command => [
  element(
    'p',
    {},
    'Install Torus on the new host, and run this there. Replace DEVICE with an empty disk like /dev/sdb, or with a folder:',
  ),
  shell(command),
];

/** @type {(cluster: Row, keep?: (command: string) => void, style?: string) => HTMLElement} */
export const createTicket = (cluster, keep, style) =>
  action(
    'Create a ticket',
    '',
    'create_join_token',
    () =>
      ask({
        title: 'Create a ticket for a new host',
        note: 'It lets hosts join within an hour. Keep it secret: each gets the key of the cluster.',
        commands: () => [['host', 'ticket']],
        // As 'torusctl host ticket' does. An attempt that fails uses it too.
        changes: () => [['POST', 'join-tokens', { uses: 100 }]],
        secret: ({ secret }) => {
          if (!secret) return element('p', {}, 'The answer with the ticket was lost. Create another one.');
          keep?.(joinCommand(cluster, secret));
          return joinHelp(joinCommand(cluster, secret));
        },
      }),
    { style, why: !cluster.peers && 'The hosts are not known now.' },
  );
