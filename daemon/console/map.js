// The map of the hosts and their disks, and the progress of a rebuild.

import { handle } from './actions/hosts.js';
import { href } from './address.js';
import { element } from './dom.js';
import { bytes, count, naturally, rate, span } from './format.js';
import { badge, link, now } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */
/** @typedef {{name: string, title: string, peers: Row[]}} Host `name` is from its address, and `title` is for people */

/** @type {(peer: Row) => string} */
export const hostTitle = ({ host, host_name }) => (host_name ? `${host_name} (${host})` : (host ?? 'unknown'));

/** @type {(cluster: Row) => Host[]} */
export function hostsOf({ peers = [] }) {
  const hosts = /** @type {Map<string, Row[]>} */ (new Map());
  for (const peer of peers) hosts.set(peer.host ?? 'unknown', [...(hosts.get(peer.host ?? 'unknown') ?? []), peer]);
  return [...hosts]
    .map(([name, peers]) => ({ name, title: hostTitle(peers[0]), peers }))
    .sort((a, b) => naturally(a.title, b.title));
}

/**
 * The severity of a peer, and a word or two for it.
 * @type {(cluster: Row, peer: Row) => [string, string]}
 */
export function stateOf({ problems }, peer) {
  if (peer.state !== 'up') return [peer.state === 'starting' ? 'warning' : 'critical', peer.state];
  const own = problems.find(
    (/** @type {Row} */ it) => it.subject === handle(peer) && /^(peer|disk|network|path)-/.test(it.code),
  );
  if (own) return [own.severity, own.code.replace(/^(peer|disk)-/, '').replaceAll('-', ' ')];
  return peer.size && !peer.member ? ['notice', peer.used ? 'draining' : 'unused'] : ['good', 'up'];
}

/** @type {(cluster: Row, host: string) => boolean} */
export const isInMaintenance = ({ maintenance }, host) => maintenance[host] > now();

/** @type {(cluster: Row, host: Host) => import('./dom.js').Content[]} */
export function hostBadges(cluster, { name, peers }) {
  const { maintenance, paths, peers: all } = cluster;
  const isUp = (/** @type {string} */ host) =>
    all.some((/** @type {Row} */ it) => it.host === host && it.state === 'up');
  // A host that is down says nothing about its paths.
  const isSick = (/** @type {Row} */ path) => path.from === name && path.state !== 'ok' && isUp(name) && isUp(path.to);
  return [
    !isUp(name) && badge('critical', peers[0].state),
    isInMaintenance(cluster, name) && badge('notice', `maintenance for ${span(maintenance[name] - now())}`),
    paths.filter(isSick).map((/** @type {Row} */ it) => badge('warning', `path to ${it.to}: ${it.state}`)),
  ];
}

/** @type {(cluster: Row, peer: Row) => HTMLElement} */
function tile(cluster, peer) {
  const [severity, state] = stateOf(cluster, peer);
  const percent = peer.used == null ? null : Math.round((100 * peer.used) / peer.size);
  const title = `Disk ${handle(peer)}, ${peer.data_dir}: ${state}, ${bytes(peer.used ?? 0)} of ${bytes(peer.size)} used`;
  return element(
    `a.tile.${severity}`,
    { 'data-key': handle(peer), href: href(['hosts'], { q: peer.host }), title },
    element(
      'svg',
      { 'aria-hidden': 'true' },
      element('rect', { width: '100%', height: '100%', y: `${100 - (percent ?? 0)}%` }),
    ),
    element('b', {}, percent == null ? state : `${percent}%`),
    element(
      'span',
      {},
      state === 'up' || percent == null ? [peer.class, bytes(peer.size)].filter(Boolean).join(' ') : state,
    ),
  );
}

/** @param {Row} cluster */
export const map = cluster =>
  element(
    'div.map',
    {},
    hostsOf(cluster).map(host => {
      const disks = host.peers.filter(it => it.size);
      return element(
        'article.host',
        { 'data-key': host.name },
        element(
          'header',
          {},
          element('h3', {}, link(host.title, ['hosts'], { q: host.name })),
          element('small', {}, host.peers[0].zone),
        ),
        element(
          'div.tiles',
          {},
          disks.length ? disks.map(it => tile(cluster, it)) : element('small', {}, 'It stores no data.'),
        ),
        element('p.badges', {}, hostBadges(cluster, host)),
      );
    }),
  );

/** @param {Row} cluster */
export function rebuild({ redundancy, summary }) {
  const { blocks, incomplete_blocks, missing_bytes, bytes_per_second, seconds_left } = redundancy;
  const all = Object.values(blocks).reduce((sum, it) => sum + it, 0);
  const moving =
    summary.blocks_to_move > 0 && `Moving data to other disks: ${count(summary.blocks_to_move, 'block')} left.`;
  if (!incomplete_blocks) return moving && element('p.rebuild', {}, moving);
  const lack = `${bytes(missing_bytes)} of copies are missing.`;
  if (seconds_left == null) return element('p.rebuild', {}, `Not rebuilding now: ${lack}`);
  return element(
    'p.rebuild',
    {},
    element('progress', {
      value: Math.max(0, 1 - incomplete_blocks / Math.max(all, 1)),
      'aria-label': 'Data with all its copies',
    }),
    element(
      'span',
      {},
      element('b', {}, `Rebuilding at ${rate(bytes_per_second)}: ${span(seconds_left * 1000)} left. `),
      lack,
    ),
  );
}
