// The buttons for users, logins and tickets.

import { ask, option } from '../dialog.js';
import { element } from '../dom.js';
import { chosen, nameField } from '../fields.js';
import { exactTime } from '../format.js';
import { user } from '../session.js';
import { action, copyable } from '../widgets.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../fields.js').Values} Values */

/** @type {[string, string][]} */
const ROLES = [
  ['viewer', 'viewer: looks, and changes nothing'],
  ['operator', 'operator: everything but deleting data and managing users'],
  ['automation', 'automation: the whole life of volumes, but not the cluster'],
  ['admin', 'admin: everything'],
  ['client', 'client: uses some volumes'],
];

/** @param {Row} cluster */
export const addUser = cluster =>
  action('Add a user', '', 'create_credentials', () => {
    const volumes = (/** @type {Values} */ it) => [
      ...chosen(it.volumes),
      ...chosen(it.readable).flatMap(name => (chosen(it.volumes).includes(name) ? [] : `${name}:ro`)),
    ];
    /** @type {Omit<import('../fields.js').Field, 'name' | 'label'>} */
    const list = {
      type: 'several',
      choices: cluster.volumes?.map((/** @type {Row} */ it) => it.name),
      shownIf: it => it.role === 'client',
    };
    ask({
      title: 'Add a user',
      fields: [
        nameField(),
        { name: 'ttl', label: 'Valid for', type: 'time', value: String(365 * 86400000), required: true },
        { name: 'role', label: 'Role', choices: ROLES, width: 'wide' },
        {
          ...list,
          name: 'volumes',
          label: 'May read and write',
          fault: (_, it) => !volumes(it).length && 'Choose a volume.',
        },
        { ...list, name: 'readable', label: 'May only read' },
      ],
      commands: it => [
        [
          'credentials',
          'create',
          it.name,
          '--role',
          it.role,
          ...volumes(it).flatMap(name => option('volume', name)),
          '--ttl',
          exactTime(Number(it.ttl)),
        ],
      ],
      changes: it => [
        ['POST', 'users', { name: it.name, role: it.role, volumes: volumes(it), ttl_ms: Number(it.ttl) }],
      ],
      secret: ({ user: name, secret }) =>
        secret
          ? [
              element('p', {}, 'These are shown only once. The token is a password for the console and the API:'),
              element('pre', {}, copyable(secret.token)),
              element(
                'p',
                {},
                'Programs of Torus take the file, which must have the mode 600: ',
                element(
                  'a',
                  {
                    download: `${name.split('/').pop()}.pem`,
                    href: `data:application/x-pem-file,${encodeURIComponent(secret.pem)}`,
                  },
                  'save the credentials',
                ),
              ),
            ]
          : element('p', {}, 'The answer with the secrets was lost. Revoke this user, and add it again.'),
    });
  });

/** @param {Row} credentials */
export const revoke = ({ id, user: name }) =>
  action('Revoke', name, 'revoke_credentials', () =>
    ask({
      title: `Revoke ${name}`,
      note: `${name === user()?.user ? 'You are logged in under this name. ' : ''}All programs that use these credentials lose their volumes at once.`,
      confirm: () => name,
      commands: () => [['credentials', 'revoke', id]],
      changes: () => [['DELETE', `users/${id}`]],
    }),
  );

/** @param {Row} token */
export const revokeToken = ({ id }) =>
  action('Revoke', `ticket ${id}`, 'revoke_join_token', () =>
    ask({
      title: 'Revoke the ticket',
      commands: () => [['token', 'revoke', id]],
      changes: () => [['DELETE', `join-tokens/${id}`]],
    }),
  );

/** @param {Row} login */
export const revokeLogin = ({ id, kind, user: name }) =>
  action('End', `${kind} of ${name}`, 'revoke_login', () =>
    ask({
      title: `End this ${kind} of ${name}`,
      commands: () => [['credentials', 'revoke-login', id]],
      changes: () => [['DELETE', `logins/${id}`]],
    }),
  );
