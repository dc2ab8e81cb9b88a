// Figures, times and commands as text.

/** @type {Record<string, number>} in milliseconds */
export const TIME_UNITS = { seconds: 1000, minutes: 60000, hours: 3600000, days: 86400000 };
/** @type {Record<string, number>} */
export const SIZE_UNITS = { KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 };

/** @param {number} count */
export function bytes(count) {
  const unit = Math.floor(Math.log2(Math.max(count, 1)) / 10);
  const value = count / 1024 ** unit;
  return `${Number(value.toFixed(unit && value < 100 ? 1 : 0))} ${['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB', 'EiB'][unit]}`;
}

/** @param {number} ms */
export function span(ms) {
  const minutes = Math.round(ms / 60000);
  if (ms < 60000) return `${Math.max(0, Math.round(ms / 1000))} s`;
  if (minutes < 120) return `${minutes} min`;
  return minutes < 2880 ? `${Math.round(minutes / 60)} h` : `${whole(minutes / 1440)} days`;
}

/** @param {number} count */
export const rate = count => `${bytes(count)}/s`;
/** @param {number} number */
export const whole = number => Math.round(number).toLocaleString('en');
/** @param {number} micros */
export const latency = micros => `${Number((micros / 1000).toPrecision(micros < 10000 ? 2 : 3))} ms`;
/** `toLocaleString` would build it anew for each row of a table. */
const DATES = new Intl.DateTimeFormat(undefined, { dateStyle: 'medium', timeStyle: 'medium' });
/** @param {number} ms */
export const time = ms => (isNaN(new Date(ms).getTime()) ? '' : DATES.format(ms));
/** @param {number} ms as RFC 3339, in the zone of the browser */
export function exactDate(ms) {
  const minutes = -new Date(ms).getTimezoneOffset();
  const iso = (/** @type {number} */ own) => new Date(own).toISOString();
  return `${iso(ms + 60000 * minutes).slice(0, 19)}${minutes < 0 ? '-' : '+'}${iso(60000 * Math.abs(minutes)).slice(11, 16)}`;
}
/** @type {(number: number, noun: string) => string} */
export const count = (number, noun) => `${whole(number)} ${noun}${number === 1 ? '' : 's'}`;
/** @param {Record<string, string>} all */
export const labels = all => Object.entries(all).map(label => label.join('='));
/** @param {string} text */
export const capitalised = text => text.charAt(0).toUpperCase() + text.slice(1);
/** @param {unknown} value */
export const onOff = value => (value ? 'on' : 'off');
/** Orders `node-2` before `node-10`. */
export const naturally = new Intl.Collator('en', { numeric: true }).compare;

/**
 * The largest one that needs no fraction, or else the smallest.
 * @type {(units: Record<string, number>, value: number) => string}
 */
export const largestUnit = (units, value) =>
  Object.keys(units).reduce((best, name) => (value % units[name] ? best : name));

/** @param {number} ms without rounding, like `30 minutes` */
export function duration(ms) {
  const unit = largestUnit(TIME_UNITS, ms);
  const amount = ms / TIME_UNITS[unit];
  return `${amount} ${amount === 1 ? unit.slice(0, -1) : unit}`;
}

/** @type {(units: Record<string, number>) => (value: number) => string} */
const exactly = units => value => `${value / units[largestUnit(units, value)]}${largestUnit(units, value)}`;
/** As `torusctl` takes them, and without rounding. */
export const exactTime = exactly({ ms: 1, s: 1000, m: 60000, h: 3600000, d: 86400000 });
export const exactSize = exactly({ B: 1, ...SIZE_UNITS });

/** @param {string | null | undefined} schedule like `daily:7 weekly:4` */
export function scheduleText(schedule) {
  const rules = schedule?.split(' ').map(rule => rule.replace(/^\d/, 'every $&').replace(':', ', keep '));
  return capitalised(rules?.join('; ') ?? 'none');
}

/** @param {string[]} words each is quoted for the shell if it needs that */
export const shellLine = words =>
  words.map(word => (/^[\w@.,:=/+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(' ');
