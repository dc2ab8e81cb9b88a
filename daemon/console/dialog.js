// The dialog of an action: its fields, the commands that do the same, and its result.

import { Refusal, begin, finish, newKey, outdate } from './api.js';
import { element, fill } from './dom.js';
import { Fields } from './fields.js';
import { capitalised, shellLine } from './format.js';
import { copyable, explained, tell } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */
/** @typedef {import('./api.js').Change} Change */
/** @typedef {import('./dom.js').Content} Content */
/** @typedef {import('./fields.js').Field} Field */
/** @typedef {import('./fields.js').Values} Values */
/** @typedef {(string | false | null | undefined)[]} Words those that are no texts are left out */
/**
 * @typedef {object} Action
 * @property {string} title its first word is on the button
 * @property {string} [verb] or else this
 * @property {string} [note]
 * @property {Field[]} [fields]
 * @property {(values: Values) => string | false | undefined} [confirm] what the user must type, as it cannot be undone
 * @property {(values: Values) => Words[]} commands the arguments of torusctl; none while there is nothing to do
 * @property {string} [keys] what stands for `commands` if there is none
 * @property {(values: Values) => Change[]} changes
 * @property {string[] | ((values: Values) => string[])} [subjects] what each change is about, if there are several
 * @property {(result: Row) => Content} [outcome] in the place of "Done."
 * @property {(result: Row) => Promise<string>} [next] the address of the view that follows
 * @property {(result: Row) => Content} [secret] what only the first answer has
 */

/** @param {Words} words */
export const commandLine = words => shellLine(['torusctl', ...words].filter(word => typeof word === 'string'));
/** @type {(name: string, value: string | undefined) => string[]} */
export const option = (name, value) => (value ? [`--${name}`, value] : []);
/** @param {Record<string, unknown>} fields those that are empty are left out */
export const given = fields =>
  Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== '' && value !== undefined));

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
      ? element('span.critical', {}, results.length > 1 && `${subjects[at] ?? at + 1}: `, explained(why))
      : [];
  });

/** @param {Action} action */
export function ask(action) {
  const { title, verb = title.split(' ')[0], note } = action;
  const fields = new Fields(action.fields ?? []);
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
      { autocomplete: 'off', novalidate: true },
      element('h2', {}, title),
      note && element('p', {}, note),
      fields.content,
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
  const keys = new Map();
  let isRunning = false;
  const refresh = () => {
    const blanks = fields.missing().filter(it => !it.type || it.type === 'several');
    const shown = { ...fields.values(), ...Object.fromEntries(blanks.map(it => [it.name, it.name.toUpperCase()])) };
    const [lines, word] = [action.commands(shown).map(commandLine), action.confirm?.(fields.values())];
    fill(command, lines.length ? copyable(lines.join('\n')) : (action.keys ?? 'No changes yet.'));
    fill(warning, `This can lose data or access for good. Type “${word}” to continue.`);
    [confirmation.hidden, submit.className] = [!word, word ? 'danger' : 'primary'];
    submit.toggleAttribute(
      'disabled',
      isRunning || !(lines.length || action.keys) || (Boolean(word) && new FormData(form).get('confirm') !== word),
    );
  };
  const run = async () => {
    const subjects = typeof action.subjects === 'function' ? action.subjects(fields.values()) : action.subjects;
    const results = await perform(action.changes(fields.values()), keys, dialog, text => fill(status, text));
    const [first] = results;
    const isOneRefusal = results.length === 1 && first instanceof Refusal;
    if (isOneRefusal && dialog.open && fields.blame(first)) return fill(status);
    const errors = failures(results, subjects);
    const notes = new Set(results.flatMap(it => (it instanceof Error ? [] : (it.warnings ?? []))));
    const done = errors.length
      ? results.length > 1 && `${results.length - errors.length} of ${results.length} are done.`
      : (action.outcome?.(first) ?? 'Done.');
    const summary = [done, errors, [...notes].map(text => element('span.warning', {}, `Note: ${text}`))];
    if (errors.length && dialog.open) return fill(status, summary);
    const next = !errors.length && (await action.next?.(first));
    if (next && dialog.open) {
      // A visit clears the notice, so it must not wait for the event of the browser.
      history.pushState(null, '', next);
      dispatchEvent(new Event('hashchange'));
    }
    tell(`${title}: `, summary);
    if (errors.length || !action.secret) return dialog.close();
    form.replaceChildren(
      element('h2', {}, title),
      element('div', {}, action.secret(first)),
      element('footer', {}, close),
    );
    // It must be seen even if the user has not waited.
    if (!dialog.open) document.body.appendChild(dialog).showModal();
    close.focus();
  };
  form.oninput = ({ target }) => {
    fields.update(/** @type {Element} */ (target).closest('[data-field]')?.getAttribute('data-field'));
    refresh();
  };
  // A link in an error leads to a view behind the dialog.
  form.onclick = ({ target }) => {
    if (/** @type {Element} */ (target).matches('.critical a')) dialog.close();
  };
  form.onsubmit = async event => {
    event.preventDefault();
    if (!fields.check()) return;
    isRunning = true;
    refresh();
    await run().catch(error => fill(status, element('span.critical', {}, error.message)));
    isRunning = false;
    refresh();
  };
  fields.update();
  refresh();
  tell();
  document.body.appendChild(dialog).showModal();
  // Never the button that acts: Enter may be pressed twice, or still be held down.
  /** @type {HTMLElement} */ (form.querySelector('[name]:not([hidden] *, details:not([open]) *)') ?? close).focus();
}
