// The history of a volume: what was written when. The user picks a second there, and keeps it, clones it or rewinds to it.

import { cloneAsOf, rewind, snapshotAsOf } from './actions.js';
import { choose, here, query } from './address.js';
import { outdate } from './api.js';
import { chart } from './chart.js';
import { element } from './dom.js';
import { bytes, span, time } from './format.js';
import { faint, fromApi } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

/** @type {(label: string, onclick: () => void) => HTMLElement} */
const button = (label, onclick) => element('button', { 'data-key': label, onclick }, label);

/** @type {(volume: Row) => import('./dom.js').Content} */
export function history(volume) {
  if (!volume.history_ms)
    return faint('With a history, the volume could go back to any second. Turn it on in its settings.');
  const { from, to } = here().choices;
  const extent = query({ from: from && `@${from}`, to: to && `@${to}` });
  return [
    fromApi(`volumes/id:${volume.id}/history${extent}`, it => picker(volume, it)),
    from &&
      element(
        'p',
        {},
        button('Show the whole history', () => choose({ from: null, to: null })),
      ),
  ];
}

/** @type {(volume: Row, history: Row) => import('./dom.js').Content} */
function picker(volume, { covered, step_ms, steps, gaps, history_bytes, warnings = [] }) {
  const notes = warnings.map((/** @type {string} */ it) => element('p.warning', {}, it));
  if (!covered.length) return [faint('Its history covers no time yet.'), notes];
  const at_ms = 1000 * Number(here().choices.at) || undefined;
  // The first step may begin before the history does.
  const pick = (/** @type {number} */ ms) => choose({ at: Math.max(ms, covered[0].first_ms) / 1000 });
  const zoom = (/** @type {number} */ ms) => choose({ from: (ms - step_ms) / 1000, to: (ms + 2 * step_ms) / 1000 });
  const parts = covered.map((/** @type {Row} */ it) =>
    it.first_ms === it.last_ms ? time(it.first_ms) : `${time(it.first_ms)} to ${time(it.last_ms)}`,
  );
  const lines = { written: (/** @type {Row} */ it) => it.written, trimmed: (/** @type {Row} */ it) => it.trimmed };
  return [
    steps.length > 0 &&
      chart(
        { title: `Changes in each ${span(step_ms)}`, format: bytes, isBinary: true, lines, pick, picked_ms: at_ms },
        { from_ms: steps[0].at_ms, until_ms: steps.at(-1).at_ms + step_ms, step_ms, points: steps, events: [] },
      ),
    element(
      'div.tools',
      {},
      at_ms ? element('b', {}, `As it was on ${time(at_ms)}`) : 'Click where the damage begins.',
      element(
        'div.buttons',
        {},
        button('Refresh', () => outdate(false)),
        at_ms != null && step_ms > 1000 && button('Zoom in', () => zoom(at_ms)),
        snapshotAsOf(volume, at_ms),
        cloneAsOf(volume, at_ms),
        rewind(volume, at_ms),
      ),
    ),
    faint(`The history covers ${parts.join('; ')}. It takes about ${bytes(history_bytes)} for each copy.`),
    gaps.map((/** @type {Row} */ it) =>
      faint(
        `The chart lacks ${bytes(it.written)} written and ${bytes(it.trimmed)} trimmed from ${time(it.first_ms)} to ${time(it.last_ms)}.`,
      ),
    ),
    notes,
  ];
}
