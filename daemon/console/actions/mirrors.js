// The buttons for mirrors.

import { ask } from '../dialog.js';
import { parseTime } from '../format.js';
import { action } from '../widgets.js';
import { withStores } from './stores.js';

/** @typedef {import('../api.js').Row} Row */

export const addMirror = () =>
  action('Add a mirror', '', 'add_mirror', () =>
    withStores(stores =>
      ask({
        title: 'Add a mirror',
        note: 'This sends the changes of volumes through a store to a second cluster, which must then follow the mirror.',
        fields: [
          { name: 'volumes', label: 'Volumes', hint: 'Their names, with spaces between them', required: true },
          { name: 'store', label: 'Store', choices: stores, required: true },
          { name: 'every', label: 'How old the copy may be', value: '1m', required: true },
        ],
        commands: it => [['mirror', 'add', ...it.volumes.split(/\s+/), '--to', it.store, '--every', it.every]],
        changes: it => [
          ['POST', 'mirrors', { volumes: it.volumes.split(/\s+/), store: it.store, every_ms: parseTime(it.every) }],
        ],
      }),
    ),
  );

export const followMirror = () =>
  action('Follow a mirror', '', 'follow_mirror', () =>
    withStores(stores =>
      ask({
        title: 'Follow a mirror of another cluster',
        fields: [
          { name: 'name', label: 'Name', required: true },
          { name: 'store', label: 'Store', choices: stores, required: true },
        ],
        commands: it => [['mirror', 'follow', it.name, '--from', it.store]],
        changes: it => [['POST', `mirrors/${encodeURIComponent(it.name)}/follow`, { store: it.store }]],
      }),
    ),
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
