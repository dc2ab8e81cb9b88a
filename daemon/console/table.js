// Tables that sort by any column.

import { byId, element, fill } from './dom.js';

/** @typedef {import('./dom.js').Content} Content */
/** @typedef {Record<string, any>} Row a JSON object of the daemon */
/** @typedef {{kind: string, name: string, value: (row: Row) => any, show: (value: any, row: Row) => Content}} Column */

/** @type {(kind: string) => (name: string, value: Column['value'], show?: Column['show']) => Column} */
const column = kind => (name, value, show = String) => ({ kind, name, value, show });
export const [text, word, number] = ['text', 'word', 'number'].map(column);
/** @param {(row: Row) => Content} buttons */
export const actions = buttons => column('actions')('Actions', row => row, buttons);

const collator = new Intl.Collator('en', { numeric: true });

/**
 * Returns the function that draws rows.
 * @type {(id: string, columns: Column[], sorted?: number, descends?: boolean) => (rows: Row[], most?: number) => void}
 */
export function table(id, columns, sorted = 0, descends = false) {
  let redraw = () => {};
  const headings = columns.map((it, at) => {
    const button = element('button', {}, it.name);
    button.onclick = () => {
      descends = at === sorted ? !descends : it.kind === 'number';
      sorted = at;
      redraw();
    };
    return element('th', { scope: 'col', class: it.kind }, it.kind === 'actions' ? it.name : button);
  });
  const body = element('tbody', {});
  byId(id).append(element('thead', {}, element('tr', {}, headings)), body);
  return function draw(rows, most = Infinity) {
    redraw = () => draw(rows, most);
    headings.forEach(heading => heading.removeAttribute('aria-sort'));
    headings[sorted].setAttribute('aria-sort', descends ? 'descending' : 'ascending');
    const shown = [...rows].sort((a, b) => compare(columns[sorted], a, b) * (descends ? -1 : 1)).slice(0, most);
    byId(id).hidden = !rows.length;
    fill(body, shown.map(row => element('tr', {}, columns.map(it => cell(it, row)))));
  };
}

/** @type {(column: Column, a: Row, b: Row) => number} */
function compare({ kind, value }, a, b) {
  return kind === 'number' ? (value(a) ?? -1) - (value(b) ?? -1) : collator.compare(value(a) ?? '', value(b) ?? '');
}

/** @type {(column: Column, row: Row) => HTMLElement} */
function cell({ kind, name, value, show }, row) {
  return element('td', { class: kind, 'data-name': name }, value(row) == null ? [] : show(value(row), row));
}
