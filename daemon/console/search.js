// Finds anything by its name.

import { handle } from './actions/hosts.js';
import { href } from './address.js';
import { read } from './api.js';
import { element, fill } from './dom.js';
import { hostsOf } from './map.js';
import { parts } from './problems.js';
import { user } from './session.js';
import { textsOf } from './volumes.js';
import { matches } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */
/** @typedef {{kind: string, name: string, href: string, texts?: string[]}} Entry */

const RESULTS_MAX = 10;

/** @type {(path: string, field?: string) => Row[]} */
const listed = (path, field = path) => (user() && read(`api/v1/${path}`).value?.[field]) || [];

/** @type {(cluster: Row, menu: Record<string, string>) => Entry[]} */
function entries(cluster, menu) {
  const { volumes = [], peers = [], problems = [], mirrors = [] } = /** @type {Record<string, Row[]>} */ (cluster);
  return [
    ...Object.entries(menu).map(([name, own]) => ({ kind: 'page', name, href: href([own]) })),
    { kind: 'guide', name: 'Add a host', href: href(['hosts', 'add']) },
    ...problems.map(it => ({ kind: 'problem', name: parts(it)[0], href: href(['']) })),
    ...hostsOf(cluster).flatMap(({ name, title }) => [
      { kind: 'host', name: title, href: href(['hosts'], { q: name }) },
      { kind: 'guide', name: `Reboot ${title}`, href: href(['hosts', 'reboot', name]) },
    ]),
    ...volumes.map(it => ({ kind: 'volume', name: it.name, href: href(['volume', it.name]), texts: textsOf(it) })),
    ...peers.map(it => ({
      kind: 'disk',
      name: `Disk ${handle(it)}: ${it.data_dir} on ${it.host}`,
      href: href(['hosts'], { q: it.host }),
      texts: [it.device, it.address],
    })),
    ...mirrors.map(({ name }) => ({ kind: 'mirror', name, href: href(['backups']) })),
    ...listed('trash', 'volumes').map(({ name }) => ({
      kind: 'deleted volume',
      name,
      href: href(['volumes', 'trash']),
    })),
    ...listed('stores').map(({ name, url }) => ({
      kind: 'backup store',
      name,
      href: href(['backups'], { store: name }),
      texts: [url],
    })),
    ...listed('users', 'credentials').map(it => ({ kind: 'user', name: it.user, href: href(['settings']) })),
    ...listed('receivers').map(({ name }) => ({ kind: 'receiver', name, href: href(['settings']) })),
  ];
}

/** @type {(cluster: Row, menu: Record<string, string>) => void} */
export function search(cluster, menu) {
  const input = /** @type {HTMLInputElement} */ (
    element('input', { 'aria-label': 'Search', placeholder: 'Volume, label, host, disk, store, user…', oninput: draw })
  );
  const results = element('ul', { onclick: () => dialog.close() });
  const dialog = /** @type {HTMLDialogElement} */ (
    element('dialog.search', { 'aria-label': 'Search', onkeydown, onclose }, input, results)
  );

  function draw() {
    const q = input.value.trim();
    const found = entries(cluster, menu)
      .filter(it => matches([it.name, ...(it.texts ?? [])], q))
      .sort((a, b) => Number(b.name === q) - Number(a.name === q))
      .slice(0, RESULTS_MAX);
    // These are too many, or too costly, to be read for each search.
    const further = Object.entries({ volumes: 'Volumes', backups: 'Backups', activity: 'Events' }).map(
      ([view, name]) => ({ kind: 'filter', name: `${name} with “${q}”`, href: href([view], { q }) }),
    );
    fill(
      results,
      [...found, ...(q ? further : [])].map(it =>
        element('li', {}, element('a', { href: it.href }, it.name, element('small', {}, it.kind))),
      ),
    );
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    const stops = /** @type {HTMLElement[]} */ ([input, ...results.querySelectorAll('a')]);
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) stops.at((stops.indexOf(/** @type {HTMLElement} */ (event.target)) + step) % stops.length)?.focus();
    else if (event.key === 'Enter' && event.target === input) stops[1]?.click();
    else return;
    event.preventDefault();
  }

  function onclose() {
    removeEventListener('redraw', draw);
    dialog.remove();
  }

  addEventListener('redraw', draw);
  draw();
  document.body.appendChild(dialog).showModal();
}
