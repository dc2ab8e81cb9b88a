// Charts over time. Their lines differ in shade and pattern, because colour means severity. All of a page share one cursor.

import { element, redraw } from './dom.js';
import { time } from './format.js';

/** @typedef {import('./api.js').Row} Row */
/** @typedef {{from_ms: number, until_ms: number, step_ms: number, points: Row[], events: Row[]}} Period each point has `at_ms` */
/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {(value: number) => string} format
 * @property {Record<string, (point: Row) => number | null>} lines
 * @property {boolean} [isBinary] whether round values are powers of two
 * @property {(ms: number) => void} [pick] gets the beginning of the step that the user has chosen
 * @property {number} [picked_ms]
 */

const DAY = 86400;
const TICK_SECONDS = [
  1,
  2,
  5,
  10,
  20,
  60,
  120,
  300,
  600,
  1200,
  3600,
  7200,
  14400,
  28800,
  DAY,
  3 * DAY,
  10 * DAY,
  30 * DAY,
];

/** @type {{ms: number, title: string} | null} */
let cursor = null;

/** @type {(chart: Chart, period: Period) => HTMLElement} */
export function chart({ title, format, lines, isBinary, pick, picked_ms }, period) {
  const { from_ms, until_ms, step_ms, points, events } = period;
  const share = (/** @type {number} */ ms) => Math.min(100, Math.max(0, (100 * (ms - from_ms)) / (until_ms - from_ms)));
  const middle = (/** @type {Row} */ point) => Math.min(until_ms, point.at_ms + step_ms / 2);
  const top = roundUp(
    Math.max(0, ...Object.values(lines).flatMap(value => points.map(it => value(it) ?? 0))),
    isBinary,
  );
  const paths = Object.values(lines).map((value, at) => {
    const runs = runsOf(points, value).map(run =>
      run.map(it => [share(middle(it)), 100 - (100 * Number(value(it))) / top]),
    );
    const area = runs.map(run => `M${run[0][0]} 100L${run.join('L')}V100Z`);
    return [
      !at && element('path.area', { d: area.join('') }),
      element(`path.line-${at}`, { d: runs.map(run => `M${run.join('L')}h0`).join('') }),
    ];
  });
  const pointed = cursor && points.find(it => cursor && cursor.ms >= it.at_ms && cursor.ms < it.at_ms + step_ms);
  const shown = pointed ?? points.at(-1);
  const legend = Object.entries(lines).map(([name, value], at) => {
    const figure = shown && value(shown);
    return element(`span.key-${at}`, {}, `${name} `, element('b', {}, figure == null ? '–' : format(figure)));
  });
  const move = (/** @type {number | null} */ ms) => {
    cursor = ms == null ? null : { ms: Math.min(until_ms, Math.max(from_ms, ms)), title };
    redraw();
  };
  /** @type {(tag: string, ms?: number) => HTMLElement | false} */
  const marker = (tag, ms = NaN) =>
    ms >= from_ms && ms <= until_ms && element(tag, { x1: `${share(ms)}%`, x2: `${share(ms)}%`, y2: '100%' });
  const timeAt = (/** @type {Row} */ { clientX, currentTarget }) => {
    const { left, width } = currentTarget.getBoundingClientRect();
    return from_ms + ((until_ms - from_ms) * (clientX - left)) / width;
  };
  const pickStep = (/** @type {number} */ ms) =>
    pick?.((points.filter(it => it.at_ms <= ms).at(-1) ?? points[0]).at_ms);
  const plot = element(
    'svg.plot',
    {
      role: 'img',
      tabindex: 0,
      'aria-label': `${title}, up to ${format(top)}. The arrow keys choose a time${pick ? ', and Enter picks it' : ''}.`,
      onpointermove: event => move(timeAt(event)),
      onclick: event => pickStep(timeAt(event)),
      onkeydown: ({ key }) =>
        key === 'Enter'
          ? pickStep(cursor?.ms ?? until_ms)
          : /^Arrow(Left|Right)/.test(key) &&
            move((cursor?.ms ?? until_ms) + (key === 'ArrowLeft' ? -step_ms : step_ms)),
      onpointerleave: () => move(null),
      onblur: () => move(null),
    },
    [0, 50, 100].map(y => [
      element('line.grid', { x2: '100%', y1: `${y}%`, y2: `${y}%` }),
      element('text.y', { x: -6, y: `${y}%` }, y === 100 ? '0' : format((top * (100 - y)) / 100)),
    ]),
    ticks(period).map(([ms, label]) => element('text.x', { x: `${share(ms)}%`, y: '100%', dy: 15 }, label)),
    element('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none' }, paths),
    [...events]
      .sort((a, b) => Number(a.severity === 'critical') - Number(b.severity === 'critical'))
      .map(it => element(`circle.${it.severity}`, { cx: `${share(it.at_ms)}%`, cy: '100%', r: 3.5 })),
    marker('line.picked', picked_ms),
    marker('line.cursor', cursor?.ms),
  );
  return element(
    'figure.chart',
    { 'data-key': title },
    element('figcaption', {}, element('h3', {}, title), element('p.legend', {}, legend)),
    plot,
    cursor?.title === title && tip(cursor.ms, pointed?.at_ms ?? cursor.ms, period),
  );
}

/**
 * One bar for each minute of the last hour, the newest on the right.
 * @param {number[]} minutes
 */
export function sparkline(minutes) {
  const most = Math.max(1, ...minutes);
  const bars = minutes.map((count, at) => `M${60.5 - minutes.length + at} 20v${-Math.ceil((20 * count) / most)}`);
  return element(
    'svg.sparkline',
    { viewBox: '0 0 60 20', 'aria-hidden': 'true' },
    element('path', { d: bars.join('') }),
  );
}

/** @type {(ms: number, shownMs: number, period: Period) => HTMLElement} */
function tip(ms, shownMs, { from_ms, until_ms, events }) {
  const near = events.filter(it => Math.abs(it.at_ms - ms) < (until_ms - from_ms) / 50);
  return element(
    'div.tip',
    { role: 'status' },
    time(shownMs),
    near.slice(0, 3).map(it => element(`small.${it.severity}`, {}, it.message)),
    near.length > 3 && element('small', {}, `and ${near.length - 3} more`),
  );
}

/**
 * The stretches in which a line has values.
 * @type {(points: Row[], value: (point: Row) => number | null) => Row[][]}
 */
function runsOf(points, value) {
  const runs = /** @type {Row[][]} */ ([[]]);
  for (const point of points) {
    if (value(point) == null) runs.push([]);
    else runs[runs.length - 1].push(point);
  }
  return runs.filter(run => run.length);
}

/**
 * The next value whose half is round too.
 * @type {(value: number, isBinary?: boolean) => number}
 */
function roundUp(value, isBinary) {
  if (isBinary) return 2 ** Math.ceil(Math.log2(Math.max(value, 1024)));
  const unit = 10 ** Math.floor(Math.log10(Math.max(value, 2)));
  return unit * ([2, 4, 6, 8].find(factor => factor * unit >= value) ?? 10);
}

/**
 * Up to three round times in the zone of the browser, with their labels.
 * @type {(period: Period) => [number, string][]}
 */
function ticks({ from_ms, until_ms }) {
  const stepMs = 1000 * (TICK_SECONDS.find(it => 3000 * it >= until_ms - from_ms) ?? 120 * DAY);
  const zoneMs = new Date(until_ms).getTimezoneOffset() * 60000;
  const options = /** @type {Intl.DateTimeFormatOptions} */ (
    stepMs >= 1000 * DAY ? { month: 'short', day: 'numeric' } : { timeStyle: stepMs < 60000 ? 'medium' : 'short' }
  );
  const first = Math.ceil((from_ms - zoneMs) / stepMs) * stepMs + zoneMs;
  const times = Array.from({ length: Math.ceil((until_ms - first) / stepMs) }, (_, at) => first + at * stepMs);
  // A label at the very end would stick out.
  return times
    .filter(ms => until_ms - ms > (until_ms - from_ms) / 16)
    .map(ms => [ms, new Date(ms).toLocaleString(undefined, options)]);
}
