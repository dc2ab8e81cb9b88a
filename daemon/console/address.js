// The address of a view, like `#volumes?state=degraded`. All that a user chooses is kept there, so a link shows the same.

import { redraw } from './dom.js';

/** @typedef {Record<string, string | number | null | undefined>} Choices */

/** The parts of the path, and the choices. */
export function here() {
  const [path, ...query] = location.hash.slice(1).split('?');
  return { path: path.split('/').map(decoded), choices: Object.fromEntries(new URLSearchParams(query.join('?'))) };
}

/** @param {string} part */
function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

/**
 * The query of an address, with its question mark. Empty values are left out.
 * @param {Choices} choices
 */
export function query(choices) {
  const given = Object.entries(choices).filter(([, value]) => value != null && value !== '');
  return given.length ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : '';
}

/** @type {(path: (string | number)[], choices?: Choices) => string} */
export const href = (path, choices = {}) => `#${path.map(encodeURIComponent).join('/')}${query(choices)}`;

/**
 * This view with other choices.
 * @param {Choices} choices
 */
export const hrefWith = choices => href(here().path, { ...here().choices, ...choices });

/**
 * Changes choices without a new entry in the history of the browser.
 * @param {Choices} choices
 */
export function choose(choices) {
  history.replaceState(null, '', hrefWith(choices));
  redraw();
}
