// Draws the view that the address names, whenever something has been read or chosen.

import { activity } from './activity.js';
import { here, href } from './address.js';
import { Refusal, forget, read } from './api.js';
import { backups, readStoreAhead } from './backups.js';
import { byId, element, fill } from './dom.js';
import { span, time } from './format.js';
import { hosts } from './hosts.js';
import { overview } from './overview.js';
import { SEVERITIES, banner } from './problems.js';
import { search } from './search.js';
import { CLUSTER, REFRESH_MS, logInByLink, user } from './session.js';
import { settings } from './settings.js';
import { volume } from './volume.js';
import { volumes } from './volumes.js';
import { faint, heading, link, tell } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */
/** @typedef {(cluster: Row, path: string[]) => import('./dom.js').Content} View `path` is the rest of its address */

/** After this long without an answer, what the page shows is marked as old. */
const LATE_MS = 5000;
/** @type {Record<string, View>} */
const VIEWS = { '': overview, volumes, volume, hosts, backups, activity, settings };
const MENU = {
  Overview: '',
  Volumes: 'volumes',
  Hosts: 'hosts',
  Backups: 'backups',
  Activity: 'activity',
  Settings: 'settings',
};

/** @type {View} */
const missing = () => [heading('There is no such page'), faint(link('Go to the overview', ['']))];

function draw() {
  const { value: cluster, error: failure, askedMs = Infinity } = read(CLUSTER, REFRESH_MS);
  const waitedMs = performance.now() - askedMs;
  const error = failure ?? (waitedMs > LATE_MS ? new Error(`for ${span(waitedMs)} now`) : undefined);
  const [name, ...path] = here().path;
  const current = name === 'volume' ? 'volumes' : name;
  const needsLogin = error instanceof Refusal && error.status === 401;
  document.title = error
    ? 'Torus: no answer'
    : cluster
      ? `${cluster.cluster_name ?? 'Torus'}: ${cluster.health}`
      : 'Torus';
  document.body.classList.toggle('logged-in', Boolean(user()));
  byId('view').classList.toggle('stale', Boolean(error));
  byId('home').className = error || !cluster ? '' : SEVERITIES[cluster.health];
  if (needsLogin) byId('login').hidden = false;
  fill('cluster-name', cluster?.cluster_name);
  fill('session', user() ? ['Log out', element('span', {}, ` ${user()?.user}`)] : 'Log in');
  fill(
    'views',
    Object.entries(MENU).map(([text, own]) =>
      element('a', { href: href([own]), 'aria-current': own === current && 'page' }, text),
    ),
  );
  fill(
    'error',
    error &&
      !needsLogin && [
        `The host of this console does not answer (${error.message}). Open the console of another one, or run 'torusctl status'.`,
        cluster && ` What follows is from ${time(cluster.at_ms)}.`,
      ],
  );
  if (!cluster && name === 'backups') readStoreAhead();
  if (needsLogin || !cluster) return fill('view', !error && faint('Reading the cluster…'));
  const view = Object.hasOwn(VIEWS, name) ? VIEWS[name] : missing;
  fill(
    'view',
    element(`div.view.${view.name}`, { 'data-key': name || 'overview' }, name && banner(cluster), view(cluster, path)),
  );
}

let isDue = false;

function drawSoon() {
  if (isDue) return;
  isDue = true;
  setTimeout(() => {
    isDue = false;
    draw();
  });
}

let visited = '';

function visit() {
  const { path } = here();
  if (path[0] === 'login') {
    // The code must not stay in the history.
    history.replaceState(null, '', '#');
    logInByLink(path[1] ?? '');
  } else if (path.join('/') !== visited) {
    forget(CLUSTER);
    // Views drop their selections and secrets.
    dispatchEvent(new Event('left'));
    tell();
    scrollTo(0, 0);
    byId('main').focus({ preventScroll: true });
  }
  visited = here().path.join('/');
  draw();
}

const openSearch = () => search(read(CLUSTER, REFRESH_MS).value ?? {}, MENU);
byId('search-button').onclick = openSearch;
addEventListener('keydown', event => {
  if (
    event.key !== '/' ||
    /** @type {Element} */ (event.target).closest('input:not([type=checkbox]), textarea, dialog')
  )
    return;
  event.preventDefault();
  openSearch();
});
addEventListener('hashchange', visit);
addEventListener('redraw', drawSoon);
// Drawing reads what has become due.
setInterval(drawSoon, REFRESH_MS / 2);
visit();
