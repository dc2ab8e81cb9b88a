// The buttons for mirrors.

import { ask } from '../dialog.js';
import { chosen, nameField } from '../fields.js';
import { exactTime } from '../format.js';
import { action } from '../widgets.js';
import { lacksStore, withStores } from './stores.js';

/** @typedef {import('../api.js').Row} Row */

/** @param {Row} cluster */
export const addMirror = ({ volumes = [] }) =>
  action(
    'Add a mirror',
    '',
    'add_mirror',
    () =>
      withStores(stores =>
        ask({
          title: 'Add a mirror',
          note: 'This sends the changes of volumes through a backup store to a second cluster, which must then follow the mirror.',
          fields: [
            {
              name: 'volumes',
              label: 'Volumes',
              type: 'several',
              choices: volumes.map((/** @type {Row} */ it) => it.name),
              width: 'wide',
              required: true,
            },
            { name: 'store', label: 'Backup store', choices: stores, required: true },
            {
              name: 'every',
              label: 'How old the copy may be',
              type: 'time',
              value: '60000',
              required: true,
              codes: ['usage'],
            },
          ],
          commands: it => [
            ['mirror', 'add', ...chosen(it.volumes), '--to', it.store, '--every', exactTime(Number(it.every))],
          ],
          changes: it => [
            ['POST', 'mirrors', { volumes: chosen(it.volumes), store: it.store, every_ms: Number(it.every) }],
          ],
        }),
      ),
    { why: lacksStore() },
  );

export const followMirror = () =>
  action(
    'Follow a mirror',
    '',
    'follow_mirror',
    () =>
      withStores(stores =>
        ask({
          title: 'Follow a mirror of another cluster',
          fields: [
            { ...nameField(), hint: 'Of the mirror in the other cluster', codes: ['not-found'] },
            { name: 'store', label: 'Backup store', choices: stores, required: true },
          ],
          commands: it => [['mirror', 'follow', it.name, '--from', it.store]],
          changes: it => [['POST', `mirrors/${encodeURIComponent(it.name)}/follow`, { store: it.store }]],
        }),
      ),
    { why: lacksStore() },
  );

/** @param {Row} mirror */
export function ofMirror({ name, role }) {
  const own = `mirrors/${encodeURIComponent(name)}`;
  const [verb, flag, label] =
    role === 'standby'
      ? ['Promote', 'force', 'The other side is lost: continue from the last complete copy']
      : ['Demote', 'discard', 'Drop the writes that the other side does not have'];
  const command = verb.toLowerCase();
  return [
    action(verb, `mirror ${name}`, `${command}_mirror`, () =>
      ask({
        title: `${verb} mirror ${name}`,
        note:
          role === 'standby'
            ? 'This cluster takes over its volumes.'
            : 'This cluster gives up its volumes, so that the other one can take over.',
        fields: [{ name: flag, label, type: 'checkbox' }],
        confirm: it => it[flag] && name,
        commands: it => [['mirror', command, name, it[flag] ? `--${flag}` : null]],
        changes: it => [['POST', `${own}/${command}`, { [flag]: Boolean(it[flag]) }]],
      }),
    ),
    action('Remove', `mirror ${name}`, 'remove_mirror', () =>
      ask({
        title: `Remove mirror ${name}`,
        note: 'Its volumes stay, and are no longer kept in step.',
        confirm: () => name,
        commands: () => [['mirror', 'remove', name]],
        changes: () => [['DELETE', own]],
      }),
    ),
  ];
}
