// Figures and times as text, and back.

const UNITS_MS = { ms: 1, s: 1000, m: 60000, h: 3600000, d: 86400000 };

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

/** @type {(units: Record<string, number>) => (value: number) => string} */
const exactly = units => value => {
  const [name, size] = Object.entries(units)
    .reverse()
    .find(([, size]) => value % size === 0) ?? ['', 1];
  return `${value / size}${name}`;
};
/** As `torusctl` takes them, and without rounding. */
export const [exactTime, exactSize] = [UNITS_MS, { B: 1, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 }].map(
  exactly,
);

/** @param {string} text like `90s` or `7days` */
export function parseTime(text) {
  const [, number, unit] = text.match(/^(\d+) ?(ms|s|m|min|h|hours?|d|days?)$/) ?? [];
  if (!number) throw new Error(`“${text}” is not a time like 30s, 10m, 2h or 7d`);
  return Number(number) * UNITS_MS[/** @type {keyof typeof UNITS_MS} */ (unit === 'ms' ? unit : unit[0])];
}

/** @param {string} text */
export function parseNumber(text) {
  if (!/^\d+$/.test(text)) throw new Error(`“${text}” is not a whole number`);
  return Number(text);
}
