// Guides that watch the cluster and tick off their steps. What they must remember is in the address, so it survives a reload.

import * as act from './actions/hosts.js';
import { choose, here } from './address.js';
import { read } from './api.js';
import { commandLine } from './dialog.js';
import { element } from './dom.js';
import { capitalised, count } from './format.js';
import { hostsOf, isInMaintenance, rebuild } from './map.js';
import { REFRESH_MS, user } from './session.js';
import { commas, faint, fromApi, heading, link, shell, volumeLink, withCommands } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */
/** @typedef {import('./dom.js').Content} Content */
/** @typedef {[title: string, isDone: boolean, ...help: Content[]]} Step */
/** @typedef {{title: string, steps: Step[], end: string} | string} Guide or why there is none */

/** @param {Content[]} content */
const text = (...content) => element('p', {}, content);

/** @type {(name: string, value: string | number | false | undefined) => string | undefined} */
function remembered(name, value) {
  if (!here().choices[name] && value) choose({ [name]: value });
  return here().choices[name];
}

/** @param {Row} cluster the peers that have joined since the guide was opened */
function newPeers({ peers }) {
  const newest = remembered('after', Math.max(...peers.map((/** @type {Row} */ it) => it.id ?? 0)));
  return /** @type {Row[]} */ (peers).filter(it => it.id > Number(newest));
}

/** @type {(title: string, cluster: Row) => Step} */
function settled(title, cluster) {
  const sick = cluster.volumes.filter((/** @type {Row} */ it) => it.state !== 'healthy').length;
  return [
    title,
    cluster.summary.balanced && !cluster.redundancy.incomplete_blocks && !sick,
    rebuild(cluster),
    text(
      sick ? `Not healthy yet: ${count(sick, 'volume')}.` : 'The disks are counting their copies.',
      ' If this lasts, ',
      link('the overview', ['']),
      ' says why.',
    ),
  ];
}

/** @type {(cluster: Row, name: string) => Guide} */
function reboot(cluster, name) {
  const host = hostsOf(cluster).find(it => it.name === name);
  if (!host) return `There is no host ${name}.`;
  const isUp = host.peers.every(it => it.state === 'up');
  const isPrepared = isInMaintenance(cluster, name);
  const wasPrepared = Boolean(remembered('prepared', isPrepared && 'yes'));
  const wasDown = Boolean(remembered('down', wasPrepared && host.peers.every(it => it.state !== 'up') && 'yes'));
  const check = `peers/${encodeURIComponent(name)}/ok-to-stop`;
  const verdict = user() && !wasDown ? read(`api/v1/${check}`, REFRESH_MS) : {};
  const served = cluster.volumes.filter(
    (/** @type {Row} */ it) =>
      it.client?.match(/ on ([^ ,.]+)/)?.[1] === (host.peers[0].host_name ?? name.split('.')[0]),
  );
  return {
    title: `Reboot ${host.title}`,
    end: `${host.title} is back, and all data has all its copies.`,
    steps: [
      [
        'Check that the cluster can do without it',
        wasDown || (!verdict.error && verdict.value?.ok_to_stop),
        !wasDown &&
          fromApi(
            check,
            it =>
              it.reasons.map((/** @type {string} */ why) => element('p.critical', {}, withCommands(capitalised(why)))),
            REFRESH_MS,
          ),
      ],
      [
        'Put it in maintenance',
        isPrepared || wasDown,
        text('Then its data is not rebuilt elsewhere, and nobody is woken up.'),
        act.beginMaintenance(name, 'primary'),
      ],
      [
        'Reboot it',
        wasDown,
        text(
          'First stop or move the guests and programs on it that use volumes',
          served.length > 0 && [', such as ', commas(served.map((/** @type {Row} */ it) => volumeLink(it.name)))],
          '.',
        ),
        shell('sudo reboot'),
        text(
          host.peers.some(it => it.address === cluster.daemon)
            ? 'This console runs on that host, so it cannot see it go down. '
            : 'If this page has missed it: ',
          element('button', { onclick: () => choose({ down: 'yes' }) }, 'It has rebooted'),
        ),
      ],
      ['Wait until its disks are back', isUp, text(host.peers.map(it => `Disk ${act.handle(it)} is ${it.state}. `))],
      settled('Wait until it has caught up', cluster),
      ['End the maintenance', !isPrepared, act.endMaintenance(name, 'primary')],
    ],
  };
}

/** @type {(cluster: Row, id: string) => Guide} */
function replace(cluster, id) {
  const old = cluster.peers.find((/** @type {Row} */ it) => act.handle(it) === id);
  const host = remembered('host', old?.host);
  if (!host) return `There is no disk ${id}.`;
  const [own, joined] = [(/** @type {Row} */ it) => it !== old && it.host === host && it.size, newPeers(cluster)];
  const isEmpty = (/** @type {Row} */ it) => own(it) && !it.member && it.state === 'up' && !it.used;
  const offers = (/** @type {Row[]} */ peers) =>
    old &&
    peers
      .filter(isEmpty)
      .map(it => text(`Disk ${act.handle(it)} in ${it.data_dir} stores nothing yet. `, act.replace(old, it)));
  const members = cluster.peers.filter((/** @type {Row} */ it) => own(it) && it.member).map(act.handle);
  const before = remembered('disks', ['none', ...members].join())?.split(',');
  const hasSuccessor = members.some((/** @type {string} */ it) => !before?.includes(it));
  const hurt = cluster.volumes.filter((/** @type {Row} */ it) => it.state === 'unavailable');
  const hasFailed = act.hasFailed(old);
  const title = hostsOf(cluster).find(it => it.name === host)?.title ?? host;
  const onHost = (/** @type {import('./dialog.js').Words} */ words) => shell(`sudo ${commandLine(words)}`);
  return {
    title: `Replace disk ${id} on ${title}`,
    end: 'The new disk has taken over. The old one still has the key of the cluster, so erase or destroy it.',
    steps: [
      [
        'Check that other disks have its data',
        !hasFailed || !hurt.length,
        text(
          'Some volumes are unavailable, so this disk may have their last copies. Try to get it running before you give it up. ',
          link('Show them', ['volumes'], { state: 'unavailable' }),
        ),
      ],
      [
        `Install the new disk on ${title}`,
        hasSuccessor || joined.some(own),
        text(
          hasFailed
            ? `Run this on ${title}. It shows the serial number and the service of the old disk, and the unused devices. ` +
                'If you swap the drives while the host runs, first stop that service with sudo systemctl stop SERVICE.'
            : 'Leave the old one in place while it works, so that no copy is missing meanwhile. Look up the new device:',
        ),
        onHost(['disk', 'list']),
        text(
          'Then run this, with the new device for DEVICE',
          hasFailed && '. With --force, the data comes from the other copies',
          ':',
        ),
        onHost(old ? ['disk', 'replace', old.address, 'DEVICE', hasFailed && '--force'] : ['disk', 'add', 'DEVICE']),
        offers(cluster.peers),
      ],
      [
        'Let it take the place of the old one',
        !old && hasSuccessor,
        offers(joined),
        !old && act.add(joined.filter(own), 'primary'),
        old &&
          hasSuccessor &&
          text(
            'The old disk leaves once others have its data. Keep it until then, as it may have the last writes to ',
            'a volume. If it stays listed, remove it again. ',
            act.remove(old),
          ),
      ],
      settled('Wait until all data has all its copies', cluster),
    ],
  };
}

/** It has a secret, so it is not in the address. */
let joinCommand = '';
addEventListener('left', () => (joinCommand = ''));

/** @type {(cluster: Row) => Guide} */
function add(cluster) {
  const joined = newPeers(cluster);
  const unused = joined.filter(it => it.size && !it.member);
  const ticket = (/** @type {string} */ style) => act.createTicket(cluster, command => (joinCommand = command), style);
  return {
    title: 'Add a host',
    end: 'The new disk stores its share.',
    steps: [
      [
        'Create a ticket',
        Boolean(joinCommand) || joined.length > 0,
        text('It lets the new host join.'),
        ticket('primary'),
        text('A further disk in a host of the cluster needs no ticket. Run this there, with the disk for DEVICE:'),
        shell('sudo torusctl disk add DEVICE'),
      ],
      [
        'Run one command on the new host',
        joined.length > 0,
        act.joinHelp(joinCommand),
        text('The ticket is valid for an hour. ', ticket('')),
      ],
      [
        'Wait until its disk stores data',
        !unused.length && joined.some(it => it.member),
        text(
          joined.map(it => `Disk ${act.handle(it)} has joined at ${it.address}. `),
          unused.length ? 'If the command has ended, add it here.' : 'It is not ready yet: see its log if this lasts.',
        ),
        unused.length > 0 && act.add(unused),
      ],
      settled('Wait until it has its share', cluster),
    ],
  };
}

/** @type {(cluster: Row, kind: string, subject?: string) => Content} */
export function guide(cluster, kind, subject = '') {
  const found = (kind === 'reboot' ? reboot : kind === 'replace' ? replace : add)(cluster, subject);
  if (typeof found === 'string') return [heading(link('Hosts', ['hosts'])), faint(found)];
  const current = found.steps.findIndex(([, isDone]) => !isDone);
  const steps = found.steps.map(([title, , ...help], at) => {
    const isDone = current < 0 || at < current;
    return element(
      `li.${isDone ? 'done' : ''}`,
      { 'data-key': title, 'aria-current': at === current && 'step' },
      element('h2', {}, title, isDone && element('span.unseen', {}, ': done')),
      at === current && help,
    );
  });
  return [
    heading([link('Hosts', ['hosts']), ` / ${found.title}`]),
    element(
      'section.card.guide',
      { 'data-key': found.title },
      element('ol', {}, steps),
      element(
        'p.end',
        { role: 'status' },
        current < 0 && [element('b.good', {}, 'All steps are done. '), withCommands(found.end)],
      ),
    ),
  ];
}
