// The list of volumes, and the trash.

import * as act from './actions.js';
import { here, href, hrefWith } from './address.js';
import { sparkline } from './chart.js';
import { element } from './dom.js';
import { bytes, capitalised, count, labels, latency, rate, span, whole } from './format.js';
import { problemKey, parts } from './problems.js';
import { actions, number, table, text, word } from './table.js';
import {
  ago,
  card,
  faint,
  filterBox,
  fromApi,
  heading,
  link,
  matches,
  stateText,
  tabs,
  volumeLink,
  volumeState,
  withNote,
} from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

/** The worst first. */
const STATES = ['damaged', 'unavailable', 'full', 'degraded', 'unknown', 'healthy'];
/** @type {Set<string>} */
const selection = new Set();

/**
 * The guest or the claim of Kubernetes that a volume belongs to, as the CSI driver labels it and Proxmox names it.
 * @param {Row} volume
 */
export function owner({ name, labels: { namespace, claim } }) {
  const guest = name.match(/(?:^|[.-])(?:vm|base)-(\d+)-/)?.[1];
  return claim ? `claim ${namespace}/${claim}` : guest && `guest ${guest}`;
}

/** @param {Row} volume what a filter looks at */
export const textsOf = volume => [volume.name, volume.client, owner(volume), ...labels(volume.labels)];

/** @param {Row} volume */
export function backupAge({ backup_ms, overdue }) {
  if (overdue) return element('span.warning', {}, backup_ms ? ago(backup_ms) : 'none', ', overdue');
  return backup_ms ? ago(backup_ms) : element('span.faint', {}, 'none');
}

/** @type {import('./table.js').Table} */
const VOLUMES = {
  name: 'volumes',
  key: it => it.name,
  sort: 'State',
  empty: 'No volume matches.',
  selection,
  columns: [
    word(
      'State',
      it => `${STATES.indexOf(it.state)} ${it.client ? 0 : 1} ${it.name}`,
      (_, it) => element('span', { title: it.reason }, volumeState(it.state)),
    ),
    text(
      'Volume',
      it => it.name,
      (name, it) => withNote(volumeLink(name), it.state === 'healthy' ? labels(it.labels).join(' ') : it.reason),
    ),
    text(
      'Used by',
      it => owner(it) ?? it.client,
      (main, it) => (owner(it) ? withNote(main, it.client) : main.replace(/, process \d+/, '')),
    ),
    word(
      'Last backup',
      it => it.backup_ms ?? 0,
      (_, it) => backupAge(it),
    ),
    number('Size', it => it.size, bytes),
    number(
      'Used',
      it => it.used,
      (used, it) => withNote(bytes(used), it.snapshots > 0 && `and ${count(it.snapshots, 'snapshot')}`),
    ),
    number('IOPS', it => it.iops, whole),
    number(
      'Throughput',
      it => it.throughput,
      (value, it) => withNote(rate(value), it.held > 0 && 'at its limit'),
    ),
    number('Latency', it => it.latency, latency),
    number(
      'Last hour',
      it => (it.minutes.length ? it.written : null),
      (sum, it) => withNote(sparkline(it.minutes), `${bytes(sum)} written`),
    ),
  ],
};

/** @type {import('./table.js').Table} */
export const TRASH = {
  name: 'trash',
  key: it => String(it.id),
  sort: '-Deleted',
  empty: 'The trash is empty.',
  columns: [
    text(
      'Volume',
      it => it.name,
      (name, it) => withNote(name, `ID ${it.id}`),
    ),
    number('Size', it => it.size, bytes),
    number('Deleted', it => it.deleted_ms, ago),
    number('Kept for', it => it.left_ms, span),
    actions(act.ofDeleted),
  ],
};

/** @param {Row} cluster */
function list(cluster) {
  const [all, { state, problem: key }] = [/** @type {Row[]} */ (cluster.volumes), here().choices];
  const problem = cluster.problems.find((/** @type {Row} */ it) => problemKey(it) === key);
  const affected = new Set(problem?.volumes);
  const found = all.filter(
    it => (!state || it.state === state) && (!key || affected.has(it.name)) && matches(textsOf(it)),
  );
  // What a filter hides is not acted on.
  const chosen = found.filter(it => selection.has(it.name));
  const states = STATES.map(own => ({ own, size: all.filter(it => it.state === own).length })).filter(
    it => it.size || it.own === state,
  );
  return element(
    'section.card',
    { 'data-key': 'list', 'aria-label': 'Volumes' },
    element(
      'div.tools',
      {},
      filterBox('Filter the volumes', 'Name, host or label'),
      tabs('States', [
        [`All ${whole(all.length)}`, hrefWith({ state: null }), !state],
        ...states.map(
          ({ own, size }) =>
            /** @type {[string, string, boolean]} */ ([
              `${capitalised(stateText(own))} ${whole(size)}`,
              hrefWith({ state: own }),
              own === state,
            ]),
        ),
      ]),
      chosen.length > 0 &&
        element(
          'div.selected',
          { 'data-key': 'selected' },
          element('b', {}, `${whole(chosen.length)} selected`),
          act.snapshot(chosen),
          act.backUp(chosen),
          act.schedule(cluster, chosen),
          act.change(cluster, chosen),
          act.remove(cluster, chosen),
        ),
    ),
    key &&
      faint(problem ? `Affected by: ${parts(problem)[0]}. ` : 'That problem is over. ', link('Show all', ['volumes'])),
    all.length
      ? table(VOLUMES, found)
      : faint('There are no volumes yet. Create one, or ', link('restore them from their backups', ['backups']), '.'),
  );
}

/** @type {import('./page.js').View} */
export function volumes(cluster, [part]) {
  if (!cluster.volumes) return [heading('Volumes'), faint('They are not known while too few hosts answer.')];
  const names = new Set(act.names(cluster.volumes));
  selection.forEach(name => names.has(name) || selection.delete(name));
  return [
    heading(
      'Volumes',
      tabs('Volumes or trash', [
        ['Volumes', href(['volumes']), !part],
        ['Trash', href(['volumes', 'trash']), Boolean(part)],
      ]),
      element('div.buttons', {}, act.importImage(), act.create(cluster)),
    ),
    part
      ? card(
          'Trash',
          null,
          fromApi('trash', it => table(TRASH, it.volumes), 5000),
        )
      : list(cluster),
  ];
}

addEventListener('left', () => selection.clear());
