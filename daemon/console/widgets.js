// The parts that views are made of.

import { choose, here, href } from './address.js';
import { outdate, read } from './api.js';
import { element, fill } from './dom.js';
import { capitalised, span, time } from './format.js';
import { CLUSTER, REFRESH_MS, askForLogin, obstacle, user } from './session.js';

/** @typedef {import('./dom.js').Content} Content */
/** @typedef {import('./api.js').Row} Row */

/** @type {(title: string, extras: Content, ...content: Content[]) => HTMLElement} */
export const card = (title, extras, ...content) =>
  element(
    'section.card',
    { 'data-key': title, 'aria-label': title },
    element('header', {}, element('h2', {}, title), extras),
    content,
  );

/** @type {(title: Content, ...extras: Content[]) => HTMLElement} */
export const heading = (title, ...extras) =>
  element('header.heading', { 'data-key': 'heading' }, element('h1', {}, title), extras);

/** @type {(main: Content, note: Content) => Node} */
export const withNote = (main, note) => element('div', {}, main, note && element('small', {}, note));
/** @param {Content[]} text */
export const faint = (...text) => element('p.faint', {}, text);
/** @type {(text: Content, path: (string | number)[], choices?: import('./address.js').Choices) => HTMLElement} */
export const link = (text, path, choices) => element('a', { href: href(path, choices) }, text);
/** @param {string} name of a volume or a snapshot */
export const volumeLink = name => link(name, ['volume', name.split('@')[0]]);
/** @param {Content[]} items */
export const commas = items => items.map((item, at) => [at ? ', ' : '', item]);
/** @type {(severity: string, text: string) => HTMLElement} */
export const badge = (severity, text) => element(`span.badge.${severity}`, {}, text);
/** @param {string} state of a volume, which is `full` if the cluster is */
export const stateText = state => (state === 'full' ? 'out of space' : state);
/** @param {string} state */
export const volumeState = state =>
  badge({ healthy: 'good', unknown: 'notice', degraded: 'warning' }[state] ?? 'critical', stateText(state));

/** By the clock of the daemon: that of the browser may be wrong. */
export const now = () => /** @type {number} */ (read(CLUSTER, REFRESH_MS).value.at_ms);
/** @param {number} ms */
export const ago = ms =>
  element('time', { title: time(ms) }, ms > now() + 60000 ? `in ${span(ms - now())}` : `${span(now() - ms)} ago`);

/** @param {[string, Content][]} all those without a value are left out */
export const facts = all =>
  element(
    'dl',
    {},
    all.map(([name, value]) => value && element('div', {}, element('dt', {}, name), element('dd', {}, value))),
  );

/** @param {Content[]} message */
export function tell(...message) {
  fill(
    'notice',
    message.length > 0 && [element('span', {}, message), element('button.plain', { onclick: () => tell() }, 'Dismiss')],
  );
}

/**
 * A button for an operation of the API. If it cannot work, it says why.
 * @param {string} label
 * @param {string} subject tells it from others with this label
 * @param {string} operation
 * @param {() => void} open
 * @param {{why?: string | false | null, style?: string}} [options]
 */
export function action(label, subject, operation, open, { why, style = '' } = {}) {
  const [name, reason] = [`${label} ${subject}`.trim(), obstacle(operation) || why];
  const onclick = () => (reason ? tell(`${name}: ${reason}`) : user() ? open() : askForLogin());
  return element(
    `button.${style}`,
    { 'data-key': name, 'aria-label': name, 'aria-disabled': reason && 'true', title: reason, onclick },
    label,
  );
}

/** @param {HTMLElement} code */
async function copy(code) {
  if (navigator.clipboard) return navigator.clipboard.writeText(code.textContent);
  // Over plain HTTP, browsers copy only what is selected.
  getSelection()?.selectAllChildren(code);
  if (!document.execCommand('copy')) throw new Error('not copied');
}

/** @param {string} text */
export function copyable(text) {
  const onclick = (/** @type {MouseEvent & {target: HTMLElement}} */ { target }) =>
    copy(/** @type {HTMLElement} */ (target.previousSibling)).then(
      () => fill(target, 'Copied'),
      () => tell('The browser does not allow copying. Select the text instead.'),
    );
  return element(
    'span.command',
    {},
    element('code', {}, text),
    element('button.plain', { type: 'button', 'aria-label': `Copy ${text}`, onclick }, 'Copy'),
  );
}

/**
 * A text in which these commands can be copied. A text with words of a server or a client needs that list.
 * @type {(text: string, commands?: string[]) => Content}
 */
export const withCommands = (text, commands) =>
  text
    .split(/'(torusctl [^']*)'/)
    .map((part, at) => (at % 2 === 0 ? part : !commands || commands.includes(part) ? copyable(part) : `'${part}'`));

/** @param {string[]} lines */
export const shell = (...lines) => element('pre', { tabindex: 0 }, copyable(lines.join('\n')));

/** @type {Record<string, [text: string, ...path: string[]] | undefined>} what shows the same as a command */
const PAGES = {
  status: ['the overview', ''],
  'volume list': ['the page Volumes', 'volumes'],
  'volume list --deleted': ['the trash', 'volumes', 'trash'],
  'peer list': ['the page Hosts', 'hosts'],
  'backup list': ['the page Backups', 'backups'],
  'backup status': ['the page Backups', 'backups'],
  'backup store list': ['the page Backups', 'backups'],
  'mirror list': ['the page Backups', 'backups'],
  'credentials list': ['the settings', 'settings'],
};

/**
 * An error of the daemon, with links in the place of the commands that only show something.
 * @type {(message: string) => Content}
 */
export const explained = message =>
  capitalised(message)
    .split(/'torusctl ([^']*)'/)
    .map((part, at) => {
      if (at % 2 === 0) return part;
      const [text, ...path] = (Object.hasOwn(PAGES, part) && PAGES[part]) || [];
      return text ? link(text, path) : element('code', {}, `torusctl ${part}`);
    });

/** @type {(what: string, error: Error) => HTMLElement} */
export const unreadable = (what, error) =>
  element(
    'p.critical',
    {},
    `${what} cannot be read. `,
    explained(error.message),
    ' ',
    element('button', { onclick: () => outdate(true) }, 'Try again'),
  );

/** @param {string} what */
export const logInToSee = what => faint(element('button', { onclick: askForLogin }, 'Log in'), ` to see ${what}.`);

/**
 * Draws what the API says at `path`, or else why it says nothing.
 * @type {(path: string, draw: (value: Row) => Content, everyMs?: number) => Content}
 */
export function fromApi(path, draw, everyMs) {
  if (!user()) return logInToSee('this');
  const { value, error } = read(`api/v1/${path}`, everyMs);
  if (error) return unreadable('This', error);
  return value ? draw(value) : faint('Reading…');
}

/** @type {(label: string, entries: [text: string, href: string, isCurrent: boolean][]) => HTMLElement} */
export const tabs = (label, entries) =>
  element(
    'nav.tabs',
    { 'aria-label': label, 'data-key': label },
    entries.map(([text, href, isCurrent]) => element('a', { href, 'aria-current': isCurrent && 'true' }, text)),
  );

/** @type {(label: string, placeholder: string) => HTMLElement} */
export const filterBox = (label, placeholder) =>
  element('input', {
    type: 'search',
    'data-key': label,
    'aria-label': label,
    placeholder,
    value: here().choices.q,
    oninput: event => choose({ q: event.target.value }),
  });

/**
 * Whether each word of a filter is in one of the texts. A word like `team=web` must be a whole one.
 * @type {(texts: (string | null | undefined)[], filter?: string) => boolean}
 */
export function matches(texts, filter = here().choices.q ?? '') {
  const all = texts.map(text => text?.toLowerCase());
  return filter
    .toLowerCase()
    .split(/\s+/)
    .every(word => all.some(text => (word.includes('=') ? text === word : text?.includes(word))));
}
