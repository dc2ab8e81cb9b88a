// Reads the cluster every two seconds, shows the page that the address names, and logs in.

import { api, request } from './api.js';
import { byId, element, fill } from './dom.js';
import { time } from './format.js';
import { drawOverview, loadTrash } from './overview.js';
import { drawVolume, loadBackups } from './volume.js';

/** @typedef {import('./table.js').Row} Row */

let timer = 0;

const volumeName = () => location.hash.match(/^#volume\/(.+)/)?.[1];

/** @param {Row} cluster */
function drawHealth({ cluster_name, health, problems, at_ms }) {
  document.title = `${cluster_name ?? 'Torus'}: ${health}`;
  byId('health').dataset.health = health;
  fill('state', `The cluster is ${health}. ${health === 'healthy' ? 'There is nothing to do.' : 'To do:'}`);
  fill('problems', problems.map((/** @type {Row} */ it) => element('li', {}, (it.severity === 'notice' ? 'Note: ' : '') + it.message)));
  fill('updated', `As of ${time(at_ms)}`);
}

/** Returns what is wrong, if anything is. */
async function draw() {
  const name = volumeName();
  const answers = await Promise.all(['', ...name ? [`volumes/${encodeURIComponent(name)}/`] : []].map(it => request(`${it}page.json`)));
  const refused = answers.find(it => !it.ok);
  if (refused?.status === 401) {
    [byId('main').hidden, byId('login').hidden] = [true, false];
    fill('updated');
    sessionStorage.removeItem('user');
    return '';
  }
  if (refused) return refused.text();
  const [cluster, volume] = await Promise.all(answers.map(it => it.json()));
  if (name !== volumeName()) return '';
  drawHealth(cluster);
  if (volume) drawVolume(volume);
  if (!name) drawOverview(cluster);
  [byId('main').hidden, byId('overview').hidden, byId('volume').hidden] = [false, Boolean(name), !volume];
  byId('missing').hidden = !name || Boolean(volume);
  return '';
}

async function update() {
  const error = await draw().catch(cause => {
    document.title = 'Torus: no answer';
    return `This daemon does not answer (${cause.message}). Open the page of another one, or run 'torusctl status'.`;
  });
  fill('error', error);
  byId('main').classList.toggle('stale', Boolean(error));
  document.body.classList.toggle('logged-in', Boolean(sessionStorage.user));
  fill('session', sessionStorage.user ? `Log out ${sessionStorage.user}` : 'Log in to make changes');
  clearTimeout(timer);
  timer = setTimeout(update, 2000);
}

function reload() {
  const name = volumeName();
  update();
  if (!sessionStorage.user) return;
  if (name) loadBackups(name);
  else loadTrash();
}

byId('login').onsubmit = async event => {
  event.preventDefault();
  sessionStorage.password = byId('password').value.trim();
  byId('password').value = '';
  try {
    sessionStorage.user = (await api('user')).user;
    byId('login').hidden = true;
    fill('notice');
    reload();
  } catch (error) {
    const why = sessionStorage.password ? /** @type {Error} */ (error).message : 'This password is wrong, or no longer valid.';
    fill('notice', element('span', { class: 'bad' }, why));
  }
};
byId('session').onclick = () => {
  byId('login').hidden = Boolean(sessionStorage.user);
  byId('password').focus();
  sessionStorage.clear();
  update();
};
addEventListener('hashchange', () => {
  fill('notice');
  scrollTo(0, 0);
  byId('home').focus();
  reload();
});
addEventListener('changed', reload);
reload();
