// The first page: space, load, hosts, volumes, the trash and events.

import * as act from './actions.js';
import { api } from './api.js';
import { button, byId, element, fill, fillFacts, withNote } from './dom.js';
import { bars, bytes, chart, labels, latency, link, meter, rate, span, time, volumeState, whole } from './format.js';
import { actions, number, table, text, word } from './table.js';

/** @typedef {import('./table.js').Row} Row */

/** @type {Row} */
let cluster;
let most = 10;

const drawHosts = table('hosts', [
  word('Host', it => it.host, (host, it) => withNote(element('b', {}, host), it.zone)),
  text('Disk', it => it.data_dir ?? '', (folder, it) => withNote(folder, [`peer ${it.id ?? it.uuid}`, it.device, it.class, it.version].filter(Boolean).join(', '))),
  word('State', it => it.state, (state, it) => withNote(element('b', { class: state === 'up' ? 'good' : 'bad' }, state), use(it))),
  word('Metadata', it => it.vote, (role, it) => withNote(role, it.lag ? `${whole(it.lag)} behind` : '')),
  number('Size', it => it.size || null, bytes),
  number('Fill', it => it.used == null ? null : it.used / it.size, meter),
  number('Sync latency', it => it.sync_micros || null, latency),
  number('Last scrub', it => it.scrub && (it.scrub[0] ?? 0), (ms, it) => withNote(ms ? time(ms) : 'not yet', it.state === 'up' && it.scrub[1] ? `${span(it.scrub[1])} left` : '')),
  actions(it => it.size && it.state === 'up' ? button(it.member ? 'Drain' : 'Add', `peer ${it.id}`, () => (it.member ? act.drain : act.add)(it)) : []),
]);
const drawVolumes = table('volumes', [
  text('Volume', it => it.name, (name, it) => withNote(link(name), labels(it.labels).join(' '))),
  word('State', it => it.state, volumeState),
  number('Size', it => it.size, bytes),
  number('Used', it => it.used, bytes),
  number('IOPS', it => it.iops, whole),
  number('Throughput', it => it.throughput, rate),
  number('Latency', it => it.latency, latency),
  number('Written, last hour', it => it.written, (sum, it) => [bytes(sum), bars(it.minutes)]),
  text('Limits', it => it.limits, (limits, it) => withNote(limits, `held ${it.held}% of the time`)),
  number('Last backup', it => it.backup_ms, (ms, it) => withNote(time(ms), it.verified_ms ? `verified ${time(it.verified_ms)}` : 'not verified')),
  text('Client', it => it.client, (client, it) => withNote(client, it.iops == null ? 'no report' : `connections: ${it.connections}`)),
], 4, true);
const drawTrash = table('trash', [
  text('Volume', it => it.name),
  number('Size', it => it.size, bytes),
  number('Deleted', it => it.deleted_ms, time),
  number('Kept for', it => it.left_ms, span),
  actions(it => button('Undelete', `${it.name}, ID ${it.id}`, () => act.undelete(it))),
], 2, true);
const drawEvents = table('events', [
  word('Time', it => it.at_ms, time),
  word('Severity', it => it.severity, severity => element('span', { class: severity }, severity)),
  word('Kind', it => it.kind),
  text('What', it => it.message),
], 0, true);

/** @param {Row} peer */
function use(peer) {
  if (peer.blocks_to_move) return `${whole(peer.blocks_to_move)} blocks to move`;
  return peer.member ? '' : 'gets no blocks';
}

/** @param {number | null} days */
function outlook(days) {
  if (days == null) return 'no growth measured';
  if (days < 1) return 'less than a day left';
  return days < 1000 ? `${span(days * 86400000)} left` : 'years left';
}

function drawSummary() {
  const { summary, copies } = cluster;
  const volumes = /** @type {Row[]} */ (cluster.volumes ?? []);
  const sum = (/** @type {string} */ field) => volumes.reduce((all, it) => all + (it[field] ?? 0), 0);
  fillFacts('summary', summary ? [
    ['Free for volumes', withNote(element('span', { class: (summary.days_left ?? Infinity) < 7 ? 'warning' : '' }, bytes(summary.free)),
      `of ${bytes(summary.usable)}; ${outlook(summary.days_left)}`)],
    ['Hosts that may fail', withNote(`${summary.hosts.may_fail} of ${summary.hosts.count}`, `${summary.up} of ${summary.count} peers are up`)],
    ['Volumes', withNote(whole(volumes.length), `${whole(volumes.filter(it => it.client).length)} in use; ${bytes(sum('size'))} in all`)],
    ['Load', withNote(rate(sum('throughput')), `${whole(sum('iops'))} IOPS`)],
  ] : []);
  fill('load', chart(cluster.load ?? []));
  fill('copies', copies ? `Copies: ${copies}. ` : '', cluster.quorum ? `Metadata: ${cluster.quorum.replace('Metadata', '').trim()}.` : '');
  byId('unheard').hidden = summary?.receivers !== 0;
}

export function drawOverview(figures = cluster) {
  cluster = figures;
  const { peers = [], volumes = [] } = /** @type {Record<string, Row[]>} */ (cluster);
  const members = /** @type {Row[]} */ (cluster.group?.members ?? []);
  const found = volumes.filter(it => byId('filter').value.split(/\s+/).every(part => {
    const own = labels(it.labels);
    return part.includes('=') ? own.includes(part) : [it.name, it.client, ...own].join(' ').includes(part);
  }));
  drawSummary();
  drawHosts(peers.map(it => ({ ...it, scrub: cluster.scrubs[it.uuid], lag: members.find(member => member.id === it.id)?.lag })));
  drawVolumes(found, most);
  fill('shown', `${whole(Math.min(most, found.length))} of ${whole(found.length)} volumes`);
  byId('more').hidden = found.length <= most;
  drawEvents(cluster.events);
}

export async function loadTrash() {
  try {
    const { volumes } = await api('trash');
    drawTrash(volumes);
    fill('trash-note', volumes.length ? '' : 'It is empty.');
  } catch (error) {
    fill('trash-note', `It cannot be read: ${/** @type {Error} */ (error).message}`);
  }
}

byId('create').onclick = act.create;
byId('filter').oninput = () => drawOverview();
byId('more').onclick = () => {
  most *= 10;
  drawOverview();
};
