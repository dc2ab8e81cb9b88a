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
const OUTAGES = ['peer-down', 'store-failed', 'no-leader', 'no-quorum'];

/** @param {Row} problem */
export const problemKey = problem => `${problem.code} ${problem.subject}`.trim();

/** @param {Row} problem */
export const isAboutSpace = ({ code }) =>
  ['volume-full', 'peer-full', 'peer-nearly-full', 'space-running-out'].includes(code);
/**
 * As in notifications: one full or damaged volume is critical, but the cluster still serves the others.
 * @param {Row} cluster
 */
export function headline(cluster) {
  if (cluster.health !== 'unavailable' || lacksMajority(cluster)) return `The cluster is ${cluster.health}.`;
  return `The cluster is ${cluster.problems[0].code === 'volume-full' ? 'out of space' : 'in a critical state'}.`;
}

/**
 * What is wrong, and what to do. Messages have a colon between the two.
 * @param {Row} problem
 */
export function parts({ message }) {
  const [what, ...task] = message.split(': ');
  return [capitalised(what), capitalised(task.join(': '))];
}

/**
 * Whether volumes still work, if a problem is about hosts or disks that are down.
 * @type {(cluster: Row, problem: Row) => string | undefined}
 */
function consequence(cluster, { code }) {
  if (!OUTAGES.includes(code)) return;
  if (lacksMajority(cluster)) return 'No volume can be opened, and those in use will stop.';
  const all = /** @type {Row[]} */ (cluster.volumes ?? [{ state: 'unknown' }]);
  const stopped = all.filter(it => ['unavailable', 'damaged', 'full'].includes(it.state));
  if (stopped.length === 1) return `Volume ${stopped[0].name} does not work.`;
  if (stopped.length) return `${stopped.length} of ${count(all.length, 'volume')} do not work.`;
  if (all.some(it => it.state === 'unknown')) return 'It is not known yet whether all volumes work.';
  if (all.length) return 'All volumes still work, and no data is lost.';
}

/** @type {(cluster: Row, problem: Row) => string} */
const title = (cluster, problem) => [consequence(cluster, problem), parts(problem)[0]].filter(Boolean).join(' ');

/** @type {(cluster: Row, problem: Row) => Row | undefined} */
const diskOf = ({ peers }, { subject }) => peers?.find((/** @type {Row} */ it) => String(it.id) === subject && it.size);

/**
 * The view in which something can be done.
 * @type {(cluster: Row, problem: Row) => [text: string, href: string] | undefined}
 */
function remedy(cluster, { code, subject, hosts, volumes }) {
  if (diskOf(cluster, { subject }) && ['store-failed', 'disk-slow'].includes(code))
    return ['Replace the disk', href(['hosts', 'replace', subject])];
  if (isAboutSpace({ code })) return ['Add a disk or a host', href(['hosts', 'add'])];
  if (hosts.length) return [`Show ${hosts[0]}`, href(['hosts'], { q: hosts[0] })];
  if (/too-few|no-spare/.test(code)) return ['Add a host', href(['hosts', 'add'])];
  if (volumes.length === 1) return [`Show ${volumes[0]}`, href(['volume', volumes[0]])];
  if (/^(backup|mirror|store|job)-/.test(code)) return ['Show the backups', href(['backups'])];
  if (/^(notify|credentials|maintenance)/.test(code)) return ['Show the settings', href(['settings'])];
  if (code.startsWith('peer-') || code === 'no-storage') return ['Show the hosts', href(['hosts'])];
}

/** @type {(cluster: Row, problem: Row) => HTMLElement} */
export function problemCard(cluster, problem) {
  const { severity, since_ms, volumes, commands } = problem;
  const [[, task], next] = [parts(problem), remedy(cluster, problem)];
  const all =
    volumes.length > VOLUMES_NAMED &&
    link(count(volumes.length, 'volume'), ['volumes'], { problem: problemKey(problem) });
  return element(
    `article.problem.${severity}`,
    { 'data-key': problemKey(problem) },
    element(
      'div',
      {},
      element('h2', {}, withCommands(title(cluster, problem), commands)),
      task && element('p', {}, withCommands(task, commands)),
      element(
        'p.about',
        {},
        badge(severity, severity),
        since_ms && element('time', { title: time(since_ms) }, `for ${span(now() - since_ms)}`),
        volumes.length > 0 && element('span', {}, 'affects ', all || commas(volumes.map(volumeLink))),
        problem.code === 'peer-down' &&
          diskOf(cluster, problem) &&
          link('Is the disk dead? Replace it', ['hosts', 'replace', problem.subject]),
        isAboutSpace(problem) && link('See what takes the space', ['volumes'], { 'volumes-by': '-Used' }),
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
    ` ${title(cluster, cluster.problems[0])}. `,
    link('What to do', ['']),
  );
