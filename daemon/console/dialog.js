// The dialog of an action: its fields, the commands that do the same, and its result.

import { Refusal, begin, finish, newKey, outdate } from './api.js';
import { element, fill } from './dom.js';
import { capitalised } from './format.js';
import { copyable, tell } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */
/** @typedef {import('./api.js').Change} Change */
/** @typedef {import('./dom.js').Content} Content */
/** @typedef {Record<string, string>} Values by the names of the fields; a box that is not ticked is empty */
/** @typedef {(string | false | null | undefined)[]} Words those that are no texts are left out */
/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {string} [hint]
 * @property {string} [value]
 * @property {'checkbox' | 'password' | 'lines'} [type]
 * @property {string[] | [value: string, text: string][]} [choices]
 * @property {boolean} [required]
 * @property {(values: Values) => unknown} [shownIf]
 * @property {string} [group] its heading; the fields of a group are folded away
 */
/**
 * @typedef {object} Action
 * @property {string} title its first word is on the button
 * @property {string} [verb] or else this
 * @property {string} [note]
 * @property {Field[]} [fields]
 * @property {(values: Values) => string | false | undefined} [confirm] what the user must type, as it cannot be undone
 * @property {(values: Values) => Words[]} commands the arguments of torusctl; none while there is nothing to do
 * @property {string} [keys] what stands for `commands` if there is none
 * @property {(values: Values) => Change[]} changes it may throw an error about a value
 * @property {string[]} [subjects] what each change is about, if there are several
 * @property {(result: Row) => Content} [outcome] in the place of "Done."
 * @property {(result: Row) => Content} [secret] what only the first answer has
 */

/** @param {string} word */
const quoted = word => (/^[\w@.:=/+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
/** @param {Words} words */
export const commandLine = words =>
  ['torusctl', ...words]
    .filter(word => typeof word === 'string')
    .map(quoted)
    .join(' ');
/** @type {(name: string, value: string | undefined) => string[]} */
export const option = (name, value) => (value ? [`--${name}`, value] : []);
/** @param {Record<string, unknown>} fields those that are empty are left out */
export const given = fields =>
  Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== '' && value !== undefined));

/** @param {Field} field */
function input({ name, label, hint, value, type, choices, required }) {
  const attributes = {
    name,
    required,
    autocapitalize: 'off',
    spellcheck: 'false',
    'aria-describedby': hint && `hint-${name}`,
  };
  const options = choices
    ?.map(it => (typeof it === 'string' ? [it, it] : it))
    .map(([own, text]) => element('option', { value: own, selected: own === value }, text));
  const control = options
    ? element('select', attributes, options)
    : type === 'lines'
      ? element('textarea', { ...attributes, rows: 3 }, value)
      : element('input', { ...attributes, type, ...(type === 'checkbox' ? { checked: Boolean(value) } : { value }) });
  return element(
    `div.field.${type === 'checkbox' ? type : ''}`,
    { 'data-field': name },
    element('label', {}, element('span', {}, label), control),
    hint && element('small', { id: `hint-${name}` }, hint),
  );
}

/** @param {Field[]} fields */
function inputs(fields) {
  const of = (/** @type {string | undefined} */ group) =>
    element('div.fields', {}, fields.filter(it => it.group === group).map(input));
  const groups = new Set(fields.flatMap(it => it.group ?? []));
  return [of(undefined), [...groups].map(group => element('details', {}, element('summary', {}, group), of(group)))];
}

/**
 * Begins all changes while the dialog is open, and then waits for them. Returns the result or the error of each.
 * @param {Change[]} changes
 * @param {Map<string, string>} keys the idempotency key of each change that was sent
 * @param {HTMLDialogElement} dialog
 * @param {(text: string) => void} report
 */
async function perform(changes, keys, dialog, report) {
  const [jobs, results] = /** @type {(Row | Error)[][]} */ ([[], []]);
  const texts = changes.map(it => JSON.stringify(it));
  for (const [at, change] of changes.entries()) {
    report(at ? `Started ${at} of ${changes.length}. Closing this skips the rest.` : 'Working…');
    const key = keys.get(texts[at]) ?? newKey();
    keys.set(texts[at], key);
    jobs.push(await begin(change, key, changes.length === 1, () => dialog.open).catch(error => error));
  }
  for (const job of jobs) {
    const done = jobs.length > 1 ? `${results.length} of ${jobs.length} are done. ` : '';
    const progress = (/** @type {string} */ text) =>
      report(`${done}${capitalised(text)}… It continues if you close this.`);
    results.push(job instanceof Error ? job : await finish(job, progress).catch(error => error));
  }
  // Without an answer the change may have been made, so the next attempt keeps its key.
  results.forEach((result, at) => result instanceof Refusal && keys.delete(texts[at]));
  outdate(changes.some(([, path]) => /^(backups|stores)/.test(path)));
  return results;
}

/** @type {(results: (Row | Error)[], subjects?: string[]) => HTMLElement[]} */
const failures = (results, subjects = []) =>
  results.flatMap((result, at) => {
    const why =
      result instanceof Refusal ? result.message : 'the result is not known; try again, which repeats nothing';
    return result instanceof Error
      ? element('span.critical', {}, results.length > 1 && `${subjects[at] ?? at + 1}: `, capitalised(why))
      : [];
  });

/** @param {Action} action */
export function ask(action) {
  const { title, verb = title.split(' ')[0], note, fields = [] } = action;
  const [command, status, warning] = [
    element('pre', { tabindex: 0 }),
    element('p.status', { role: 'alert' }),
    element('span', {}),
  ];
  const confirmation = element(
    'label.field',
    {},
    warning,
    element('input', { name: 'confirm', autocapitalize: 'off' }),
  );
  const [submit, close] = [
    element('button', {}, verb),
    element('button', { type: 'button', onclick: () => dialog.close() }, 'Close'),
  ];
  const form = /** @type {HTMLFormElement} */ (
    element(
      'form',
      { autocomplete: 'off' },
      element('h2', {}, title),
      note && element('p', {}, note),
      inputs(fields),
      confirmation,
      element('small', {}, 'The same in a terminal'),
      command,
      status,
      element('footer', {}, close, submit),
    )
  );
  const dialog = /** @type {HTMLDialogElement} */ (
    element('dialog', { 'aria-label': title, onclose: () => dialog.remove() }, form)
  );
  const values = () => {
    const data = new FormData(form);
    // A passphrase may begin or end with a space.
    const text = (/** @type {Field} */ { name, type }) =>
      String(data.get(name) ?? '')[type === 'password' ? 'toString' : 'trim']();
    return Object.fromEntries(fields.map(field => [field.name, text(field)]));
  };
  const keys = new Map();
  let isRunning = false;
  const refresh = () => {
    for (const { name, shownIf } of fields.filter(it => it.shownIf)) {
      const [row, isHidden] = [form.querySelector(`[data-field="${name}"]`), !shownIf?.(values())];
      row?.toggleAttribute('hidden', isHidden);
      row?.querySelector('[name]')?.toggleAttribute('disabled', isHidden);
    }
    const blanks = fields.filter(
      it => it.required && !it.type && !values()[it.name] && (it.shownIf?.(values()) ?? true),
    );
    const shown = { ...values(), ...Object.fromEntries(blanks.map(it => [it.name, it.name.toUpperCase()])) };
    const [lines, word] = [action.commands(shown).map(commandLine), action.confirm?.(values())];
    fill(command, lines.length ? copyable(lines.join('\n')) : (action.keys ?? 'No changes yet.'));
    fill(warning, `This can lose data or access for good. Type “${word}” to continue.`);
    [confirmation.hidden, submit.className] = [!word, word ? 'danger' : 'primary'];
    submit.toggleAttribute(
      'disabled',
      isRunning || !(lines.length || action.keys) || (Boolean(word) && new FormData(form).get('confirm') !== word),
    );
  };
  const run = async () => {
    const results = await perform(action.changes(values()), keys, dialog, text => fill(status, text));
    const errors = failures(results, action.subjects);
    const notes = new Set(results.flatMap(it => (it instanceof Error ? [] : (it.warnings ?? []))));
    const done = errors.length
      ? results.length > 1 && `${results.length - errors.length} of ${results.length} are done.`
      : (action.outcome?.(results[0]) ?? 'Done.');
    const summary = [done, errors, [...notes].map(text => element('span.warning', {}, `Note: ${text}`))];
    if (errors.length && dialog.open) return fill(status, summary);
    tell(`${title}: `, summary);
    if (errors.length || !action.secret) return dialog.close();
    form.replaceChildren(
      element('h2', {}, title),
      element('div', {}, action.secret(results[0])),
      element('footer', {}, close),
    );
    // It must be seen even if the user has not waited.
    if (!dialog.open) document.body.appendChild(dialog).showModal();
    close.focus();
  };
  form.oninput = refresh;
  form.onsubmit = async event => {
    event.preventDefault();
    isRunning = true;
    refresh();
    await run().catch(error => fill(status, element('span.critical', {}, error.message)));
    isRunning = false;
    refresh();
  };
  refresh();
  tell();
  document.body.appendChild(dialog).showModal();
  // Never the button that acts: Enter may be pressed twice, or still be held down.
  /** @type {HTMLElement} */ (form.querySelector('[name]:not([hidden] *, details *)') ?? close).focus();
}
