// The hosts with their disks, and the network between them.

import * as act from './actions/hosts.js';
import { href } from './address.js';
import { element } from './dom.js';
import { bytes, count, latency, span, whole } from './format.js';
import { guide } from './guides.js';
import { hostBadges, hostsOf, hostTitle, isInMaintenance, rebuild, stateOf } from './map.js';
import { actions, number, table, text, word } from './table.js';
import { ago, badge, card, faint, filterBox, heading, matches, withNote } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

/** @type {(cluster: Row, name: string) => import('./table.js').Table} */
const disks = (cluster, name) => ({
  name: `disks-${name}`,
  key: act.handle,
  sort: 'Disk',
  empty: '',
  columns: [
    word(
      'State',
      it => stateOf(cluster, it)[1],
      (_, it) =>
        withNote(
          badge(...stateOf(cluster, it)),
          it.blocks_to_move > 0 && `${count(it.blocks_to_move, 'block')} to move`,
        ),
    ),
    text(
      'Disk',
      it => it.data_dir ?? it.address ?? '',
      (folder, it) =>
        withNote(folder, [`disk ${act.handle(it)}`, it.device, it.class, it.version].filter(Boolean).join(', ')),
    ),
    number('Size', it => it.size || null, bytes),
    number(
      'Used',
      it => (it.size && it.used != null ? it.used / it.size : null),
      share => [element('progress', { value: share, 'aria-label': 'Used' }), `${whole(share * 100)}%`],
    ),
    number('Flush time', it => it.sync_micros || null, latency),
    number(
      'Faults',
      it =>
        it.faults.damaged_copies + it.faults.failed_reads + it.faults.sick_hours || (it.faults.is_failing ? 0 : null),
      (_, { faults }) =>
        withNote(
          faults.is_failing ? badge('warning', 'failing') : 'some',
          `${whole(faults.damaged_copies)} damaged, ${count(faults.failed_reads, 'failed read')}, ` +
            count(faults.sick_hours, 'sick hour'),
        ),
    ),
    number(
      'Last scrub',
      it => it.scrub && (it.scrub[0] ?? 0),
      (ms, it) =>
        withNote(ms ? ago(ms) : 'not yet', it.state === 'up' && it.scrub[1] > 0 && `next in ${span(it.scrub[1])}`),
    ),
    actions(it => [
      it.size > 0 && [
        it.member ? act.drain(it) : act.add([it]),
        element(
          'a.button',
          { href: href(['hosts', 'replace', act.handle(it)]), 'aria-label': `Replace disk ${act.handle(it)}` },
          'Replace…',
        ),
      ],
      act.remove(it),
    ]),
  ],
});

/** @type {import('./table.js').Table} */
const PATHS = {
  name: 'paths',
  key: it => `${it.from} ${it.to}`,
  sort: 'State',
  empty: 'No connection between hosts has been measured.',
  columns: [
    word(
      'State',
      it => (it.state === 'ok' ? 'z' : it.state),
      (_, it) => badge(it.state === 'ok' ? 'good' : 'warning', it.state),
    ),
    word('From', it => it.from),
    word('To', it => it.to),
    number('Round trip', it => it.round_trip_micros, latency),
    number(
      'Loss',
      it => it.loss_percent,
      percent => `${percent}%`,
    ),
    number(
      'Largest packet',
      it => it.packet_bytes,
      size => `${whole(size)} B`,
    ),
  ],
};

/** @type {(cluster: Row, host: import('./map.js').Host) => HTMLElement} */
function hostCard(cluster, host) {
  const { name, title, peers } = host;
  return card(
    title,
    [
      element('span.badges', {}, peers[0].zone && element('small', {}, peers[0].zone), hostBadges(cluster, host)),
      element(
        'div.buttons',
        {},
        (isInMaintenance(cluster, name) ? act.endMaintenance : act.beginMaintenance)(name),
        element('a.button', { href: href(['hosts', 'reboot', name]), 'aria-label': `Reboot ${name}` }, 'Reboot…'),
      ),
    ],
    table(
      disks(cluster, name),
      peers.map(it => ({ ...it, scrub: cluster.scrubs[it.uuid] })),
    ),
  );
}

/** @param {Row} cluster */
function voters({ peers, group, quorum }) {
  const line = (/** @type {Row} */ peer) => {
    const lag = group.members.find((/** @type {Row} */ it) => it.id === peer.id)?.lag;
    return element(
      'li',
      {},
      `${hostTitle(peer)}, disk ${act.handle(peer)}: ${peer.vote}`,
      lag > 0 && `, ${count(lag, 'change')} behind`,
    );
  };
  return element(
    'details',
    { 'data-key': 'voters' },
    element('summary', {}, 'Which hosts keep the list of volumes'),
    element(
      'p',
      {},
      'More than half of the copies of this list must be up. It has ',
      quorum.replace(/^Metadata +/, ''),
    ),
    element('ul', {}, peers.filter((/** @type {Row} */ it) => it.vote).map(line)),
  );
}

/** @type {import('./page.js').View} */
export function hosts(cluster, [kind, subject]) {
  if (!cluster.peers) return [heading('Hosts'), faint('They are not known while too few hosts answer.')];
  if (kind) return guide(cluster, kind, subject);
  const found = hostsOf(cluster).filter(({ title, peers }) =>
    matches([title, ...peers.flatMap(it => [it.zone, it.data_dir, it.device, it.state])]),
  );
  const paths = cluster.paths.filter((/** @type {Row} */ it) =>
    found.some(({ name }) => name === it.from || name === it.to),
  );
  return [
    heading(
      'Hosts',
      filterBox('Filter the hosts', 'Host, zone, device or state'),
      element(
        'div.buttons',
        {},
        act.scrub(),
        element('a.button.primary', { href: href(['hosts', 'add']) }, 'Add a host'),
      ),
    ),
    rebuild(cluster),
    found.length ? found.map(it => hostCard(cluster, it)) : faint('No host matches.'),
    card('Network', null, table(PATHS, paths)),
    voters(cluster),
  ];
}
