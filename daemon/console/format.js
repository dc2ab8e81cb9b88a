// Shows figures as text and as charts.

import { element } from './dom.js';

/** @param {number} count */
export function bytes(count) {
  const unit = Math.floor(Math.log2(Math.max(count, 1)) / 10);
  const value = count / 1024 ** unit;
  return `${value.toFixed(unit && value < 100 ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB', 'EiB'][unit]}`;
}

/** @param {number} ms */
export function span(ms) {
  const minutes = Math.ceil(ms / 60000);
  if (minutes < 120) return `${minutes} min`;
  return minutes < 2880 ? `${Math.round(minutes / 60)} h` : `${Math.round(minutes / 1440)} days`;
}

/** @param {number} count */
export const rate = count => `${bytes(count)}/s`;
/** @param {number} number */
export const whole = number => Math.round(number).toLocaleString('en');
/** @param {number} micros */
export const latency = micros => `${(micros / 1000).toFixed(2)} ms`;
/** @param {number} ms */
export const time = ms => new Date(ms).toLocaleString();
/** @param {Record<string, string>} all */
export const labels = all => Object.entries(all).map(label => label.join('='));
/** @param {number} share */
export const meter = share => [element('meter', { value: share, high: 0.8, 'aria-label': 'Fill' }), `${whole(share * 100)}%`];
/** @param {string} name of a volume or a snapshot */
export const link = name => element('a', { href: `#volume/${name.split('@')[0]}` }, name);

/**
 * One bar for each minute of the last hour, the newest on the right. The first series is the highest.
 * @param {number[][]} series
 */
export function bars(...series) {
  const most = Math.max(1, ...series[0]);
  const paths = series.map(minutes => minutes.map((count, at) => `M${60.5 - minutes.length + at} 50v${-Math.ceil(50 * count / most)}`));
  const label = `Throughput in the last hour: up to ${rate(most / 60)}`;
  const attributes = { viewBox: '0 0 60 50', preserveAspectRatio: 'none', role: 'img', 'aria-label': label };
  return element('svg', attributes, paths.map(path => element('path', { d: path.join('') })));
}

/** @param {[number, number][]} minutes the bytes that were read and written in each */
export function chart(minutes) {
  const sums = minutes.map(([read, written]) => read + written);
  const key = ['read', 'written'].map(name => element('span', { class: name }, name));
  return [
    element('small', {}, rate(Math.max(0, ...sums) / 60)),
    bars(sums, minutes.map(([, written]) => written)),
    element('footer', {}, element('small', {}, 'an hour ago'), element('small', {}, key), element('small', {}, 'now')),
  ];
}

/** @param {string} state */
export const volumeState = state => element('b', { class: { healthy: 'good', unknown: '', degraded: 'warning' }[state] ?? 'bad' }, state);
