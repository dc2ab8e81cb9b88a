// The dialog of an action: its fields, the command that does the same, and its result.

import { Refusal, perform } from './api.js';
import { byId, element, fill } from './dom.js';

/** @typedef {Record<string, string>} Values */
/**
 * @typedef {object} Action
 * @property {string} title
 * @property {string} [note]
 * @property {Values[]} [fields] the label and the attributes of each input
 * @property {string} [confirm] what the user must type, as it cannot be undone
 * @property {(values: Values) => string[]} command the arguments of torusctl
 * @property {(values: Values) => import('./api.js').Change} change
 */

/** @param {string} word */
const quoted = word => /^[\w@.:=/+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;

/** @param {Action} action */
export function ask(action) {
  const { title, note = '', fields = [], confirm } = action;
  const inputs = confirm ? [...fields, { label: `This cannot be undone. Type “${confirm}” to go on.`, name: 'confirm' }] : fields;
  const [command, status] = [element('pre', {}), element('p', { role: 'alert' })];
  const [submit, close] = [element('button', { class: confirm ? 'danger' : 'primary' }, title.split(' ')[0]), element('button', { type: 'button' }, 'Close')];
  const form = /** @type {HTMLFormElement} */ (element('form', { autocomplete: 'off' },
    element('h2', {}, title),
    element('p', {}, note),
    inputs.map(({ label, ...attributes }) => element('label', {}, label, element('input', { required: '', autocapitalize: 'off', ...attributes }))),
    element('small', {}, 'The same in a terminal:'), command, status,
    element('footer', {}, close, submit)));
  const dialog = /** @type {HTMLDialogElement} */ (element('dialog', { 'aria-label': title }, form));
  const values = () => Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value).trim()]));
  let [key, isRunning] = ['', false];
  const refresh = () => {
    fill(command, ['torusctl', ...action.command(values())].map(quoted).join(' '));
    submit.toggleAttribute('disabled', isRunning || values().confirm !== confirm);
  };
  form.oninput = () => {
    key = '';
    refresh();
  };
  form.onsubmit = async event => {
    event.preventDefault();
    [key, isRunning] = [key || crypto.randomUUID(), true];
    refresh();
    fill(status, 'Working…');
    try {
      const warnings = await perform(action.change(values()), key, progress => fill(status, `${progress}… It goes on if you close this.`));
      dialog.close();
      fill('notice', `${title}: done.`, warnings.map(text => element('span', { class: 'warning' }, ` Note: ${text}`)));
      dispatchEvent(new Event('changed'));
    } catch (error) {
      // Without an answer the change may have been made, so the next attempt keeps the key.
      if (error instanceof Refusal) key = '';
      const why = error instanceof Refusal ? error.message : 'the result is not known; try again, which repeats nothing';
      fill(dialog.open ? status : byId('notice'), element('span', { class: 'bad' }, `${title}: ${why}`));
    }
    isRunning = false;
    refresh();
  };
  close.onclick = () => dialog.close();
  dialog.onclose = () => dialog.remove();
  refresh();
  fill('notice');
  document.body.append(dialog);
  dialog.showModal();
}
