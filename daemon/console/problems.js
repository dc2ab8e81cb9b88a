// The problems of the cluster, each with what can be done about it.

import { href } from './address.js';
import { element } from './dom.js';
import { capitalised, count, span, time } from './format.js';
import { lacksMajority } from './session.js';
import { badge, commas, link, now, volumeLink, withCommands } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

/** @type {Record<string, string>} */
export const SEVERITIES = { healthy: 'good', degraded: 'warning', unavailable: 'critical' };
const VOLUMES_NAMED = 4;

/** @param {Row} problem */
export const problemKey = problem => `${problem.code} ${problem.subject}`.trim();

/** @param {Row} problem */
export const isAboutSpace = ({ code }) =>
  ['volume-full', 'peer-full', 'peer-nearly-full', 'space-running-out'].includes(code);
/**
 * As in notifications: one full or damaged volume is critical, but the cluster still serves the others.
 * @param {Row} cluster
 */
export const headline = cluster =>
  `The cluster is ${cluster.health === 'unavailable' && !lacksMajority(cluster) ? 'in a critical state' : cluster.health}.`;

/**
 * What is wrong, and what to do. Messages have a colon between the two.
 * @param {Row} problem
 */
export function parts({ message }) {
  const [what, ...task] = message.split(': ');
  return [capitalised(what), capitalised(task.join(': '))];
}

/**
 * The view in which something can be done.
 * @type {(cluster: Row, problem: Row) => [text: string, href: string] | undefined}
 */
function remedy(cluster, { code, subject, hosts, volumes }) {
  const peer = cluster.peers?.find((/** @type {Row} */ it) => String(it.id) === subject && it.size);
  if (peer && ['store-failed', 'disk-slow'].includes(code))
    return ['Replace the disk', href(['hosts', 'replace', subject])];
  if (isAboutSpace({ code })) return ['See what takes the space', href(['volumes'], { 'volumes-by': '-Used' })];
  if (hosts.length) return [`Show ${hosts[0]}`, href(['hosts'], { q: hosts[0] })];
  if (/too-few|no-spare/.test(code)) return ['Add a host', href(['hosts', 'add'])];
  if (volumes.length === 1) return [`Show ${volumes[0]}`, href(['volume', volumes[0]])];
  if (/^(backup|mirror|store|job)-/.test(code)) return ['Show the backups', href(['backups'])];
  if (/^(notify|credentials|maintenance)/.test(code)) return ['Show the settings', href(['settings'])];
  if (code.startsWith('peer-')) return ['Show the hosts', href(['hosts'])];
}

/** @type {(cluster: Row, problem: Row) => HTMLElement} */
export function problemCard(cluster, problem) {
  const { severity, since_ms, volumes, commands } = problem;
  const [[what, task], next] = [parts(problem), remedy(cluster, problem)];
  const all =
    volumes.length > VOLUMES_NAMED &&
    link(count(volumes.length, 'volume'), ['volumes'], { problem: problemKey(problem) });
  return element(
    `article.problem.${severity}`,
    { 'data-key': problemKey(problem) },
    element(
      'div',
      {},
      element('h2', {}, withCommands(what, commands)),
      task && element('p', {}, withCommands(task, commands)),
      element(
        'p.about',
        {},
        badge(severity, severity),
        since_ms && element('time', { title: time(since_ms) }, `for ${span(now() - since_ms)}`),
        volumes.length > 0 && element('span', {}, 'affects ', all || commas(volumes.map(volumeLink))),
      ),
    ),
    next && element('a.button', { href: next[1] }, next[0]),
  );
}

/**
 * One line for the views other than the overview.
 * @param {Row} cluster
 */
export const banner = cluster =>
  cluster.health !== 'healthy' &&
  element(
    `p.banner.${SEVERITIES[cluster.health]}`,
    { 'data-key': 'banner' },
    element('b', {}, headline(cluster)),
    ` ${parts(cluster.problems[0])[0]}. `,
    link('What to do', ['']),
  );
