// The buttons for hosts and their disks.

import { query } from '../address.js';
import { ask } from '../dialog.js';
import { element } from '../dom.js';
import { parseTime, whole } from '../format.js';
import { action, copyable } from '../widgets.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../dialog.js').Field} Field */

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
          label: 'It is gone for good: copy its blocks from the other copies',
          hint: 'This does not check that enough disks, hosts and space are left. It is refused if the peer has the last copy of any data.',
        },
      ];

/** @param {Row} peer */
export const drain = peer =>
  action(
    'Drain',
    `peer ${handle(peer)}`,
    'drain_peer',
    () =>
      ask({
        title: `Drain peer ${handle(peer)}`,
        note: `All blocks in ${peer.data_dir} on ${peer.host} move to other disks. Keep it running until they have.`,
        commands: () => [['peer', 'drain', handle(peer)]],
        changes: () => [['POST', `peers/${handle(peer)}/drain`]],
      }),
    { why: down(peer) },
  );

/** @type {(peers: Row[], style?: string) => HTMLElement} */
export function add(peers, style) {
  const subject = `peer ${peers.map(handle).join(', ')}`;
  return action(
    'Add',
    subject,
    'add_peer',
    () =>
      ask({
        title: `Add ${subject}`,
        note: 'Each disk gets its share of all blocks.',
        commands: () => [['peer', 'add', ...peers.map(handle)]],
        changes: () => peers.map(peer => ['POST', `peers/${handle(peer)}/add`]),
        subjects: peers.map(handle),
      }),
    { style, why: peers.map(down).find(Boolean) },
  );
}

/** @param {Row} peer */
export const remove = peer =>
  action('Remove', `peer ${handle(peer)}`, 'remove_peer', () =>
    ask({
      title: `Remove peer ${handle(peer)}`,
      note: `The daemon at ${peer.address} leaves the cluster for good, once other disks have its blocks.`,
      fields: force(peer),
      confirm: () => `peer ${handle(peer)}`,
      commands: it => [['peer', 'remove', handle(peer), it.force ? '--force' : null]],
      changes: it => [['DELETE', `peers/${handle(peer)}${query({ force: it.force && 'true' })}`]],
    }),
  );

/** @type {(old: Row, spare: Row) => HTMLElement} */
export const replace = (old, spare) =>
  action(
    'Replace',
    `peer ${handle(old)} with peer ${handle(spare)}`,
    'replace_peer',
    () =>
      ask({
        title: `Replace peer ${handle(old)} with peer ${handle(spare)}`,
        note: `The empty disk in ${spare.data_dir} gets the blocks of peer ${handle(old)}, which leaves the cluster for good.`,
        fields: force(old),
        confirm: () => `peer ${handle(old)}`,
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
        note: 'While it lasts, the blocks of this host are not rebuilt elsewhere, and its warnings cause no notifications.',
        fields: [{ name: 'time', label: 'For how long', value: '1h', required: true }],
        commands: it => [['cluster', 'maintenance', 'on', '--host', host, '--for', it.time]],
        changes: it => [['PUT', `peers/${encodeURIComponent(host)}/maintenance`, { for_ms: parseTime(it.time) }]],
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
      note: 'This reads and verifies every copy now, and repairs damaged ones. The peers also do so by themselves, slowly.',
      commands: () => [['scrub']],
      changes: () => [['POST', 'scrubs', {}]],
      outcome: ({ verified_copies, damaged_copies, unrepaired_copies, lost, silent_peers }) => [
        `Done. Copies verified: ${whole(verified_copies)}; damaged: ${whole(damaged_copies)}.`,
        unrepaired_copies > 0 &&
          element('span.warning', {}, `Copies that are not repaired: ${whole(unrepaired_copies)}.`),
        lost > 0 && element('span.critical', {}, `Blocks without an intact copy: ${whole(lost)}.`),
        silent_peers.length > 0 &&
          element('span.warning', {}, `Peers that did not answer: ${silent_peers.map(handle).join(', ')}.`),
      ],
    }),
  );

/** @param {(token: string) => void} [keep] */
export const createToken = keep =>
  action('Create a token', '', 'create_join_token', () =>
    ask({
      title: 'Create a token for a new host',
      note: 'It lets one daemon join within an hour. Keep it secret: that daemon gets the key of the cluster.',
      commands: () => [['token', 'create']],
      changes: () => [['POST', 'join-tokens', {}]],
      secret: ({ secret }) => {
        if (!secret) return element('p', {}, 'The answer with the token was lost. Create another one.');
        keep?.(secret);
        return [element('p', {}, 'It is shown only in this tab.'), element('pre', {}, copyable(secret))];
      },
    }),
  );
