// The buttons for backup stores.

import { read, request } from '../api.js';
import { ask, given, option } from '../dialog.js';
import { element } from '../dom.js';
import { nameField } from '../fields.js';
import { exactSize, exactTime } from '../format.js';
import { user } from '../session.js';
import { action, explained, tell } from '../widgets.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../fields.js').Field} Field */
/** @typedef {import('../fields.js').Values} Values */

/** @param {Row} listed */
const writable = ({ stores }) =>
  stores.filter((/** @type {Row} */ it) => !it.read_only).map((/** @type {Row} */ it) => it.name);

export function lacksStore() {
  const listed = user() && read('api/v1/stores', 10000).value;
  return listed && !writable(listed).length && 'First add a backup store, on the page Backups.';
}

/**
 * Opens a dialog that needs the names of the stores that take backups.
 * @param {(stores: string[]) => void} open
 */
export const withStores = open =>
  request('api/v1/stores').then(
    listed => open(writable(listed)),
    error => tell('The backup stores cannot be listed. ', explained(error.message)),
  );

/** @type {(url: (values: Values) => string) => Field[]} */
function accessFields(url) {
  const [s3, ssh] = ['s3:', 'ssh:'].map(scheme => (/** @type {Values} */ it) => url(it).startsWith(scheme));
  return [
    { name: 'endpoint', label: 'S3 server', hint: 'Like https://HOST:PORT; empty for Amazon', shownIf: s3 },
    { name: 'region', label: 'Region', shownIf: s3 },
    { name: 'key_id', label: 'Access key', shownIf: s3 },
    {
      name: 'key_secret',
      label: 'Secret key',
      type: 'password',
      shownIf: s3,
      fault: (text, it) => !text !== !it.key_id && 'Give both keys, or neither.',
    },
    {
      name: 's3_ca',
      label: 'CA certificate',
      type: 'lines',
      hint: 'In PEM, if the hosts do not trust it already',
      shownIf: s3,
    },
    { name: 'ssh_key', label: 'Private SSH key', type: 'lines', shownIf: ssh },
    { name: 'known_hosts', label: 'Host key', type: 'lines', hint: 'As ssh-keyscan prints it', shownIf: ssh },
  ];
}

/** @param {Values} values */
function access({ endpoint, region, key_id, key_secret, s3_ca, ssh_key, known_hosts }) {
  const s3_keys = key_id && `aws_access_key_id=${key_id}\naws_secret_access_key=${key_secret}\n`;
  return given({ endpoint, region, s3_keys, s3_ca, ssh_key: ssh_key && `${ssh_key}\n`, known_hosts });
}
/** @param {Values} values no secret is shown */
const accessWords = values =>
  Object.keys(access(values)).flatMap(name =>
    option(name.replace('_', '-'), ['endpoint', 'region'].includes(name) ? values[name] : 'FILE'),
  );

export const addStore = () =>
  action('Add a backup store', '', 'add_store', () =>
    ask({
      title: 'Add a backup store',
      note: 'This is where backups go. It may be empty, or have the backups of this or another cluster.',
      fields: [
        {
          name: 'url',
          label: 'Address',
          hint: 's3://BUCKET/PATH, ssh://USER@HOST/PATH, or file:///PATH on all hosts',
          required: true,
          width: 'wide',
          codes: ['usage', 'unavailable', 'failed'],
        },
        { ...nameField(), required: false, width: 'wide', placeholder: 'The last part of the address' },
        ...accessFields(it => it.url),
        {
          name: 'passphrase',
          label: 'Passphrase',
          type: 'password',
          hint: 'It encrypts the store. If you lose it, nothing can be restored',
          codes: ['bad-key'],
        },
        {
          name: 'again',
          label: 'Passphrase again',
          type: 'password',
          shownIf: it => it.passphrase,
          fault: (text, it) => text !== it.passphrase && 'The two passphrases differ.',
        },
        { name: 'read_only', label: 'Only list, verify and restore', type: 'checkbox' },
      ],
      commands: it => [
        [
          'backup',
          'store',
          'add',
          it.url,
          ...option('name', it.name),
          ...accessWords(it),
          ...option('passphrase-file', it.passphrase && 'FILE'),
          it.read_only ? '--read-only' : null,
        ],
      ],
      changes: it => [
        [
          'POST',
          'stores',
          given({
            url: it.url,
            name: it.name,
            passphrase: it.passphrase,
            read_only: Boolean(it.read_only),
            access: access(it),
          }),
        ],
      ],
      outcome: it =>
        it.created
          ? ['Done. ', element('b', {}, 'This is a new, empty store.'), ' If you expected backups, check its address.']
          : 'Done. This store existed already.',
    }),
  );

/** @param {Row} store */
export function ofStore(store) {
  const own = `stores/${encodeURIComponent(store.name)}`;
  /** @type {(Field & {option: string, word: (value: number) => string})[]} */
  const rows = [
    {
      name: 'bytes_per_second',
      option: 'rate',
      label: 'Most data per second',
      type: 'size',
      unit: 'MiB',
      placeholder: 'No limit',
      word: exactSize,
    },
    {
      name: 'verify_every_ms',
      option: 'verify-every',
      label: 'Verify the backups every',
      type: 'time',
      unit: 'days',
      placeholder: 'Never',
      word: exactTime,
    },
  ];
  const settings = rows.map(it => ({ ...it, value: String(store[it.name] || '') }));
  const changed = (/** @type {Values} */ values) => settings.filter(it => values[it.name] !== it.value);
  const words = (/** @type {Values} */ it) => [
    ...changed(it).flatMap(row => option(row.option, it[row.name] ? row.word(Number(it[row.name])) : 'off')),
    ...accessWords(it),
  ];
  return [
    action('Change', `store ${store.name}`, 'set_store', () =>
      ask({
        title: `Change store ${store.name}`,
        verb: 'Save',
        fields: [...settings, ...accessFields(() => store.url)],
        commands: it => (words(it).length ? [['backup', 'store', 'set', store.name, ...words(it)]] : []),
        changes: it => [
          [
            'PATCH',
            own,
            {
              access: access(it),
              settings: Object.fromEntries(changed(it).map(({ name }) => [name, it[name] ? Number(it[name]) : null])),
            },
          ],
        ],
      }),
    ),
    action('Remove', `store ${store.name}`, 'remove_store', () =>
      ask({
        title: `Remove store ${store.name}`,
        note: 'Its backups stay in it. The cluster forgets its keys and its passphrase.',
        confirm: () => store.name,
        commands: () => [['backup', 'store', 'remove', store.name]],
        changes: () => [['DELETE', own]],
      }),
    ),
  ];
}
