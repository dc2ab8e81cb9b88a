// The buttons for the receivers of notifications.

import { ask, given, option } from '../dialog.js';
import { nameField } from '../fields.js';
import { action } from '../widgets.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../fields.js').Values} Values */

export const addReceiver = () =>
  action('Add a receiver', '', 'add_receiver', () => {
    const [mail, webhook] = ['mail', 'webhook'].map(kind => (/** @type {Values} */ it) => it.kind === kind);
    const addresses = (/** @type {Values} */ it) => it.mail.split(/[\s,]+/).filter(Boolean);
    ask({
      title: 'Add a receiver',
      note: 'A receiver is told when a problem begins or ends. It is added if a test message reaches it.',
      fields: [
        nameField(),
        {
          name: 'kind',
          label: 'Send by',
          choices: [
            ['mail', 'Mail'],
            ['webhook', 'Webhook or chat'],
          ],
        },
        { name: 'mail', label: 'Mail to', required: true, shownIf: mail },
        { name: 'smtp', label: 'Mail server', hint: 'Like HOST:587', required: true, shownIf: mail },
        { name: 'smtp_user', label: 'User', shownIf: mail },
        { name: 'smtp_password', label: 'Password', type: 'password', shownIf: mail },
        { name: 'smtp_plain', label: 'Do not use TLS', type: 'checkbox', shownIf: mail },
        {
          name: 'webhook',
          label: 'Address',
          hint: 'Like https://ntfy.example.org/torus',
          required: true,
          codes: ['usage'],
          shownIf: webhook,
        },
        {
          name: 'format',
          label: 'Service',
          choices: ['json', 'alertmanager', 'ntfy', 'gotify', 'discord', 'teams', 'pagerduty'],
          shownIf: webhook,
        },
        {
          name: 'header',
          label: 'Header',
          type: 'password',
          hint: 'Like “Authorization: Bearer TOKEN”',
          shownIf: webhook,
        },
        { name: 'routing_key', label: 'Integration key', type: 'password', shownIf: it => it.format === 'pagerduty' },
        {
          name: 'severity',
          label: 'Tell it of',
          choices: [
            ['warning', 'Warnings and critical problems'],
            ['critical', 'Only critical problems'],
            ['notice', 'Everything'],
          ],
        },
      ],
      commands: it => [
        [
          'notify',
          'add',
          it.name,
          ...addresses(it).flatMap(to => option('mail', to)),
          it.smtp_plain ? '--smtp-plain' : null,
          ...['smtp', 'smtp_user', 'webhook', 'format', 'severity'].flatMap(name =>
            option(name.replace('_', '-'), it[name]),
          ),
          ...['smtp_password', 'header', 'routing_key'].flatMap(name =>
            option(`${name.replace('_', '-')}-file`, it[name] && 'FILE'),
          ),
        ],
      ],
      changes: it => {
        const { smtp, smtp_user, smtp_password, webhook, format, routing_key, severity } = it;
        const texts = given({ smtp, smtp_user, smtp_password, webhook, format, routing_key, severity });
        const channel = {
          ...texts,
          mail: addresses(it),
          headers: it.header ? [it.header] : [],
          smtp_plain: Boolean(it.smtp_plain),
        };
        return [['POST', 'receivers', { name: it.name, channel }]];
      },
    });
  });

/** @param {Row} receiver */
export const ofReceiver = ({ name }) => [
  action('Test', `receiver ${name}`, 'test_receiver', () =>
    ask({
      title: `Send a test message to ${name}`,
      commands: () => [['notify', 'test', name]],
      changes: () => [['POST', `receivers/${encodeURIComponent(name)}/test`, {}]],
    }),
  ),
  action('Remove', `receiver ${name}`, 'remove_receiver', () =>
    ask({
      title: `Remove receiver ${name}`,
      commands: () => [['notify', 'remove', name]],
      changes: () => [['DELETE', `receivers/${encodeURIComponent(name)}`]],
    }),
  ),
];
