// Who is logged in, and what that user can do now.

import { Refusal, SECRET, USER, forget, forgetLogin, read, request } from './api.js';
import { byId, fill, redraw } from './dom.js';

export const CLUSTER = 'page.json';
export const REFRESH_MS = 2000;

/** @returns {{user: string, operations: string[]} | null} */
export const user = () => JSON.parse(localStorage[USER] ?? 'null');

/**
 * Why the user cannot call this operation of the API now, if there is a reason.
 * @param {string} operation
 */
export function obstacle(operation) {
  const [{ value: cluster, error }, own] = [read(CLUSTER, REFRESH_MS), user()];
  if (own && !own.operations.includes(operation)) return `The role of ${own.user} does not allow this.`;
  if (error) return 'The host of this console does not answer.';
  return lacksMajority(cluster) && 'Too many hosts are down. Changes need a majority.';
}

/** @param {import('./api.js').Row} cluster */
export const lacksMajority = ({ problems }) =>
  problems.some((/** @type {{code: string}} */ it) => ['unreachable', 'no-leader', 'no-quorum'].includes(it.code));

export function askForLogin() {
  byId('login').hidden = false;
  byId('password').focus();
}

/** @param {Promise<string> | string} password */
async function logIn(password) {
  try {
    localStorage[SECRET] = await password;
    localStorage[USER] = JSON.stringify(await request('api/v1/user'));
    byId('login').hidden = true;
    fill('login-error');
  } catch (error) {
    const isWrong = error instanceof Refusal && error.status === 401;
    fill('login-error', isWrong ? 'This password is wrong, or no longer valid.' : /** @type {Error} */ (error).message);
    askForLogin();
  }
  forget();
  redraw();
}

/** @param {string} code of a link from `torusctl console` */
export const logInByLink = code => logIn(request('login', { method: 'POST', body: code }));

byId('login').onsubmit = event => {
  event.preventDefault();
  const [name, password] = [byId('user-name').value.trim(), byId('password').value];
  logIn(name ? request('login', { method: 'POST', body: JSON.stringify({ name, password }) }) : password.trim());
  byId('password').value = '';
};

byId('session').onclick = () => {
  if (!user()) return askForLogin();
  request('logout', { method: 'POST', keepalive: true }).catch(error => {
    fill('login-error', error.message);
    askForLogin();
  });
  forgetLogin();
  onChange();
};

function onChange() {
  if (!user()) dispatchEvent(new Event('left'));
  forget();
  redraw();
}

// It is empty without a provider. If it fails, so does the rest of the page, which says why.
request('sso').then(
  href => Object.assign(byId('sso'), { href, hidden: !href }),
  () => {},
);

// Another tab has logged in or out.
addEventListener('storage', ({ key }) => key === USER && onChange());
