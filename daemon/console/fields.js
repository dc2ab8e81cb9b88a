// The fields of a dialog: their controls, their values and their errors.

import { element, fill } from './dom.js';
import { SIZE_UNITS, TIME_UNITS, exactDate, largestUnit } from './format.js';
import { explained } from './widgets.js';

/** @typedef {import('./dom.js').Content} Content */
/** @typedef {Record<string, string>} Values by the names of the fields; a field that is hidden or not ticked is empty */
/** @typedef {[value: string, text: string]} Choice */
/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {string} [hint]
 * @property {string} [value]
 * @property {string} [placeholder] what applies while it is empty
 * @property {'checkbox' | 'password' | 'lines' | 'number' | 'clock' | 'moment' | 'time' | 'size' | 'several'} [type] the
 *   value of a time is in milliseconds, that of a size in bytes, and that of several choices has spaces between them
 * @property {(string | Choice)[]} [choices]
 * @property {string} [unit] the one that an empty time or size offers
 * @property {boolean} [required]
 * @property {(value: string, all: Values) => string | false} [fault] what is wrong with a value
 * @property {string} [option] that of torusctl, if it has another name
 * @property {string[]} [codes] those of the daemon's errors that are about this field
 * @property {Record<string, Values>} [presets] what each of its choices puts into other fields
 * @property {(values: Values) => unknown} [shownIf]
 * @property {'narrow' | 'wide'} [width]
 * @property {string} [group] its heading; the fields of a group are folded away
 */

/** @type {Record<string, Record<string, number> | undefined>} */
const UNITS = { time: TIME_UNITS, size: SIZE_UNITS };
/** @type {Record<string, string | undefined>} */
const INPUT_TYPES = { clock: 'time', moment: 'datetime-local' };

/** @type {(value?: string) => Field} */
export const nameField = value => ({
  name: 'name',
  label: 'Name',
  value,
  required: true,
  codes: ['already-exists'],
  fault: text => /[^\w.-]/.test(text) && 'Use only letters from a to z, digits, dots, hyphens and underscores.',
});

/** @param {string} value of several choices */
export const chosen = value => value.split(' ').filter(Boolean);

/** @type {(choices: (string | Choice)[], value?: string) => HTMLElement[]} */
const options = (choices, value) =>
  choices
    .map(it => (typeof it === 'string' ? [it, it] : it))
    .map(([own, text]) => element('option', { value: own, selected: own === value }, text));

/** @param {Field} field */
function control({ name, label, value = '', placeholder, type, choices = [], unit }) {
  const common = {
    name,
    id: `field-${name}`,
    placeholder,
    autocapitalize: 'off',
    spellcheck: 'false',
    'aria-describedby': `about-${name}`,
  };
  const units = UNITS[type ?? ''];
  if (units) {
    const own = Number(value) ? largestUnit(units, Number(value)) : unit;
    const amount = value && own && Number(value) / units[own];
    return element(
      'div.amount',
      {},
      element('input', { ...common, type: 'number', min: 0, step: 'any', value: amount }),
      element('select', { name: `${name}_unit`, 'aria-label': `Unit of: ${label}` }, options(Object.keys(units), own)),
    );
  }
  if (type === 'several') {
    const box = (/** @type {string} */ own) =>
      element('label', {}, element('input', { type: 'checkbox', name, value: own }), own);
    return element('div.several', { role: 'group', 'aria-label': label }, choices.map(String).map(box));
  }
  if (choices.length) return element('select', common, options(choices, value));
  if (type === 'lines') return element('textarea', { ...common, rows: 3 }, value);
  if (type === 'checkbox') return element('input', { ...common, type, checked: Boolean(value) });
  const own = type === 'moment' ? { step: 1, value: value.slice(0, 19) } : { min: type === 'number' && 0, value };
  return element('input', { ...common, ...own, type: INPUT_TYPES[type ?? ''] ?? type });
}

/** @param {Field} field */
const row = field =>
  element(
    `div.field.${field.type === 'checkbox' ? field.type : ''}.${field.width ?? ''}`,
    { 'data-field': field.name },
    element('label', { for: `field-${field.name}` }, field.label),
    control(field),
    element(
      'div',
      { id: `about-${field.name}` },
      element('p.critical', { role: 'alert' }),
      element('small', {}, field.hint),
    ),
  );

/** The fields of one dialog. */
export class Fields {
  /** @type {Values} */
  #preset = {};

  /** @param {Field[]} all */
  constructor(all) {
    this.all = all;
    this.rows = new Map(all.map(it => [it.name, row(it)]));
    const of = (/** @type {string | undefined} */ group) =>
      element(
        'div.fields',
        {},
        all.filter(it => it.group === group).map(it => this.rows.get(it.name)),
      );
    const groups = [...new Set(all.flatMap(it => it.group ?? []))];
    const isOpen = (/** @type {number} */ at) => !at && all.every(it => it.group);
    this.content = [
      of(undefined),
      groups.map((group, at) => element('details', { open: isOpen(at) }, element('summary', {}, group), of(group))),
    ];
  }

  /** @param {string} name */
  #row(name) {
    return /** @type {HTMLElement} */ (this.rows.get(name));
  }

  /** @param {string} name */
  #controls(name) {
    return /** @type {HTMLInputElement[]} */ ([...this.#row(name).querySelectorAll('[name]')]);
  }

  /** @param {Field} field */
  #value({ name, type, value }) {
    const controls = this.#controls(name);
    if (this.#row(name).hidden) return '';
    if (type === 'checkbox' || type === 'several')
      return controls.flatMap(it => (it.checked ? it.value : [])).join(' ');
    const [text, unit] = controls.map(it => it.value);
    const units = UNITS[type ?? ''];
    if (text && units) return String(Math.round(Number(text) * units[unit]));
    // When clocks are put back, an hour is repeated. Only the given value says which one is meant.
    if (text && type === 'moment')
      return value && Date.parse(value.slice(0, 19)) === Date.parse(text) ? value : exactDate(Date.parse(text));
    // A passphrase may begin or end with a space.
    return type === 'password' ? text : text.trim();
  }

  /** @returns {Values} */
  values() {
    return Object.fromEntries(this.all.map(it => [it.name, this.#value(it)]));
  }

  /** The required fields that are shown and empty. */
  missing() {
    return this.all.filter(it => it.required && !this.#row(it.name).hidden && !this.#value(it));
  }

  /** @param {string | null} [name] of the field that the user has changed */
  update(name) {
    const changed = this.all.find(it => it.name === name);
    if (changed) this.#mark(changed, null);
    if (changed?.presets) {
      const preset = changed.presets[this.#value(changed)] ?? {};
      // What the former choice has filled in is taken back, unless the user has changed it.
      const isReplaced = (/** @type {Field} */ it) => it.name in preset || this.#value(it) === this.#preset[it.name];
      for (const field of this.all.filter(isReplaced))
        this.#row(field.name).replaceChildren(...row({ ...field, value: preset[field.name] ?? field.value }).children);
      this.#preset = preset;
    }
    for (const { name, shownIf } of this.all) if (shownIf) this.#row(name).hidden = !shownIf(this.values());
  }

  /** Shows what is wrong with each field. Returns whether all are right. */
  check() {
    const faultOf = (/** @type {Field} */ field) => {
      if (this.#row(field.name).hidden) return null;
      const byBrowser = this.#controls(field.name)[0]?.validationMessage;
      if (byBrowser) return byBrowser;
      if (!this.missing().includes(field)) return field.fault?.(this.#value(field), this.values());
      return field.type === 'checkbox' ? 'Tick this to continue.' : field.choices ? 'Choose one.' : 'Fill this in.';
    };
    // The first one gets the focus.
    const faults = [...this.all].reverse().filter(field => this.#mark(field, faultOf(field)));
    return !faults.length;
  }

  /**
   * Shows an error of the daemon at the field that it is about. Returns whether there is one.
   * @param {import('./api.js').Refusal} error
   */
  blame({ field, code = '', message }) {
    const shown = this.all.filter(it => !this.#row(it.name).hidden);
    const isSuspect = (/** @type {Field} */ it) =>
      it.codes?.includes(code) && (it.required || this.#value(it) !== (it.value ?? ''));
    const found = shown.find(it => it.name === field) ?? shown.find(isSuspect);
    const labelOf = (/** @type {string} */ option) => {
      const own = shown.find(
        it => option === `--${it.option ?? it.name.replaceAll('_', '-')}` && it.type !== 'checkbox',
      );
      return own ? own.label.toLowerCase() : option;
    };
    return Boolean(found && this.#mark(found, explained(message.replace(/--[a-z-]+/g, labelOf))));
  }

  /** @type {(field: Field, error: Content) => Content} */
  #mark({ name }, error) {
    const [own, [first]] = [this.#row(name), this.#controls(name)];
    fill(/** @type {Element} */ (own.querySelector('.critical')), error);
    first?.setAttribute('aria-invalid', String(Boolean(error)));
    if (error) {
      own.closest('details')?.setAttribute('open', '');
      first?.focus();
    }
    return error;
  }
}
