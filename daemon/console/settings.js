// The settings of the cluster, its users, its backup stores, and who is told of problems.

import * as act from './actions/cluster.js';
import { createTicket } from './actions/hosts.js';
import { addReceiver, ofReceiver } from './actions/receivers.js';
import { describeDefaults } from './actions/settings.js';
import { addStore, ofStore } from './actions/stores.js';
import { addUser, revoke, revokeLogin, revokeToken } from './actions/users.js';
import { element } from './dom.js';
import { capitalised, rate, span, whole } from './format.js';
import { actions, number, table, text, word } from './table.js';
import { ago, badge, card, facts, fromApi, heading, link, withNote } from './widgets.js';

/** @typedef {import('./api.js').Row} Row */

const RELOAD_MS = 5000;

const LAST_USE = word(
  'Last used',
  it => it.used_ms ?? 0,
  ms => (ms ? ago(ms) : 'not yet'),
);

/** @type {import('./table.js').Table} */
const LOGINS = {
  name: 'logins',
  key: it => it.id,
  sort: 'User',
  empty: 'There are none.',
  columns: [
    text('User', it => it.user),
    word('Kind', it => it.kind),
    word('Issued', it => it.created_ms, ago),
    word('Expires', it => it.expires_ms, ago),
    LAST_USE,
    actions(revokeLogin),
  ],
};

/** @type {import('./table.js').Table} */
const USERS = {
  name: 'users',
  key: it => it.id,
  sort: 'User',
  empty: 'There are none.',
  columns: [
    text('User', it => it.user),
    text('Volumes', it => it.volumes),
    word('Issued', it => it.created_ms, ago),
    word('Expires', it => it.expires_ms, ago),
    LAST_USE,
    actions(revoke),
  ],
};

/** @type {import('./table.js').Table} */
const TOKENS = {
  name: 'tokens',
  key: it => it.id,
  sort: 'Expires',
  empty: 'There are none, so no host can join.',
  columns: [
    text('ID', it => it.id),
    number('Uses left', it => it.uses, whole),
    number('Expires', it => it.expires_ms, ago),
    actions(revokeToken),
  ],
};

/** @type {import('./table.js').Table} */
const STORES = {
  name: 'stores',
  key: it => it.name,
  sort: 'Store',
  empty: 'There are none, so nothing is backed up.',
  columns: [
    text(
      'Store',
      it => it.name,
      (name, it) =>
        withNote(link(name, ['backups'], { store: name }), [it.url, it.endpoint].filter(Boolean).join(' at ')),
    ),
    text('Properties', it =>
      [
        it.encrypted ? 'encrypted' : 'not encrypted',
        it.read_only && 'read-only',
        it.append_only && 'append-only',
        it.lock_for_ms && `locked for ${span(it.lock_for_ms)}`,
        it.bytes_per_second && `at most ${rate(it.bytes_per_second)}`,
      ]
        .filter(Boolean)
        .join(', '),
    ),
    word(
      'Verified',
      it => it.verify_every_ms ?? 0,
      ms => (ms ? `every ${span(ms)}` : 'never'),
    ),
    actions(ofStore),
  ],
};

/** @param {Row[]} sent the oldest first */
function messages(sent) {
  const [last, ...earlier] = [...sent].reverse().map(it => withNote(capitalised(it.headline), ago(it.at_ms)));
  return [
    last ?? 'nothing yet',
    earlier.length > 0 && element('details', {}, element('summary', {}, `${earlier.length} earlier`), earlier),
  ];
}

/** @type {import('./table.js').Table} */
const RECEIVERS = {
  name: 'receivers',
  key: it => it.name,
  sort: 'Receiver',
  empty: 'Nobody is told when a problem begins.',
  columns: [
    text(
      'Receiver',
      it => it.name,
      (name, it) => withNote(name, it.channel),
    ),
    text(
      'State',
      it => it.error ?? '',
      (error, it) =>
        withNote(
          error
            ? badge('warning', 'failing')
            : it.delivered_ms
              ? badge('good', 'reached')
              : badge('notice', 'not tried'),
          error,
        ),
    ),
    text(
      'Sent',
      it => it.delivered_ms ?? 0,
      (_, it) => messages(it.sent),
    ),
    actions(ofReceiver),
  ],
};

/** @type {(cluster: Row, present: Row) => HTMLElement} */
const general = (cluster, present) =>
  element(
    'div.halves',
    { 'data-key': 'general' },
    card('Cluster', act.changeCluster(present), facts(act.describeCluster(present))),
    cluster.defaults &&
      card(
        'Defaults for new volumes',
        element('div.buttons', {}, act.changeCopies(cluster), act.changeDefaults(cluster, present)),
        facts([['Copies', whole(cluster.defaults.replication)], ...describeDefaults(cluster, present)]),
      ),
  );

/** @type {import('./page.js').View} */
export const settings = cluster => [
  heading('Settings'),
  fromApi('cluster', it => general(cluster, it), RELOAD_MS),
  card(
    'Notifications',
    addReceiver(),
    fromApi('receivers', it => table(RECEIVERS, it.receivers), RELOAD_MS),
  ),
  card(
    'Backup stores',
    addStore(),
    fromApi('stores', it => table(STORES, it.stores), RELOAD_MS),
  ),
  card(
    'Users',
    addUser(cluster),
    fromApi('users', it => table(USERS, it.credentials), RELOAD_MS),
  ),
  card(
    'Logins',
    null,
    fromApi('logins', it => table(LOGINS, it.logins), RELOAD_MS),
  ),
  card(
    'Tickets for new hosts',
    createTicket(cluster),
    fromApi('join-tokens', it => table(TOKENS, it.tokens), RELOAD_MS),
  ),
];
