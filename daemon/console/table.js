// Tables that sort by any column, and whose rows can be selected.

import { choose, here } from './address.js';
import { element, redraw } from './dom.js';
import { naturally, whole } from './format.js';
import { faint } from './widgets.js';

/** @typedef {import('./dom.js').Content} Content */
/** @typedef {import('./api.js').Row} Row */
/** @typedef {{kind: string, name: string, value: (row: Row) => any, show: (value: any, row: Row) => Content}} Column */
/**
 * @typedef {object} Table
 * @property {string} name in the address, if it is sorted otherwise or shows more rows
 * @property {(row: Row) => string} key
 * @property {Column[]} columns
 * @property {string} sort the name of a column, after a `-` to begin with the highest
 * @property {string} empty what to say without rows
 * @property {Set<string>} [selection] the keys of the selected rows
 */

const ROWS = 50;

/** @type {(kind: string) => (name: string, value: Column['value'], show?: Column['show']) => Column} */
const column =
  kind =>
  (name, value, show = String) => ({ kind, name, value, show });
export const [text, word, number] = ['text', 'word', 'number'].map(column);
/** @param {(row: Row) => Content} buttons */
export const actions = buttons => column('actions')('Actions', row => row, buttons);

/** @type {(table: Table, rows: Row[]) => Content} */
export function table({ name, key, columns, sort, empty, selection }, rows) {
  if (!rows.length) return faint(empty);
  const { [`${name}-by`]: order = sort, [`${name}-rows`]: most } = here().choices;
  const [sorted, sign] = [
    columns.find(it => it.name === order.replace(/^-/, '')) ?? columns[0],
    order.startsWith('-') ? -1 : 1,
  ];
  const shown = [...rows].sort((a, b) => compare(sorted, a, b) * sign).slice(0, Number(most) || ROWS);
  const head = columns.map(it => {
    const onclick = () =>
      choose({ [`${name}-by`]: (it === sorted ? sign > 0 : it.kind === 'number') ? `-${it.name}` : it.name });
    const label =
      it.kind === 'actions' ? element('span.unseen', {}, it.name) : element('button.plain', { onclick }, it.name);
    return element(
      `th.${it.kind}`,
      { scope: 'col', 'aria-sort': it === sorted && (sign > 0 ? 'ascending' : 'descending') },
      label,
    );
  });
  const body = shown.map(row =>
    element(
      'tr',
      { 'data-key': key(row) },
      selection && element('td.select', {}, box(`Select ${key(row)}`, [key(row)], selection)),
      columns.map(it =>
        element(`td.${it.kind}`, { 'data-name': it.name }, it.value(row) == null ? [] : it.show(it.value(row), row)),
      ),
    ),
  );
  const all =
    selection &&
    element('th.select', { scope: 'col' }, box(`Select all ${whole(rows.length)}`, rows.map(key), selection));
  const more = () => choose({ [`${name}-rows`]: shown.length * 4 });
  return [
    element(
      'table',
      { 'data-key': name, id: `${name}-table` },
      element('thead', {}, element('tr', {}, all, head)),
      element('tbody', {}, body),
    ),
    shown.length < rows.length &&
      faint(`${whole(shown.length)} of ${whole(rows.length)} `, element('button', { onclick: more }, 'Show more')),
  ];
}

/** @type {(label: string, keys: string[], selection: Set<string>) => HTMLElement} */
function box(label, keys, selection) {
  const checked = keys.every(key => selection.has(key));
  const oninput = () => {
    for (const key of keys) selection[checked ? 'delete' : 'add'](key);
    redraw();
  };
  return element('input', { type: 'checkbox', 'aria-label': label, checked, oninput });
}

/** @type {(column: Column, a: Row, b: Row) => number} */
function compare({ value }, a, b) {
  const [one, other] = [value(a), value(b)];
  return typeof (one ?? other) === 'number' ? (one ?? -1) - (other ?? -1) : naturally(one ?? '', other ?? '');
}
