// The next step in a new cluster, until a volume is in use.

import { create } from './actions.js';
import { href } from './address.js';
import { element } from './dom.js';
import { count } from './format.js';
import { card, faint, link } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

const HOSTS_ADVISED = 3;

/** @param {Row} volume */
export const isUnused = volume => !volume.client && !volume.used;

/** @param {Row} cluster */
export function nextStep(cluster) {
  const { volumes, peers, summary } = cluster;
  if (!volumes?.every(isUnused) || !peers.some((/** @type {Row} */ it) => it.member)) return null;
  const [first] = volumes;
  const hosts =
    summary.hosts.count < HOSTS_ADVISED &&
    faint(
      `The cluster has ${count(summary.hosts.count, 'host')}. With ${HOSTS_ADVISED}, volumes keep working when one fails. `,
      link('Add a host', ['hosts', 'add']),
      ', now or later.',
    );
  const [title, text, button] = first
    ? [
        `Use ${first.name}`,
        'Mount it on a host, or give it to a virtual machine or a pod. Its page has the commands.',
        element('a.button.primary', { href: href(['volume', first.name]) }, `Show how to use ${first.name}`),
      ]
    : [
        'Create a volume',
        'A volume is a virtual disk that any host can use. It needs only a name and a size.',
        create(cluster),
      ];
  return card(
    `Next step: ${title}`,
    null,
    element('p', {}, text),
    element('div.tools', {}, button, !first && link('or restore volumes from backups', ['backups'])),
    hosts,
  );
}
