// The fields for the settings and the schedules of volumes. The daemon says which settings there are.

import { given, option } from '../dialog.js';
import { capitalised, exactSize, exactTime, labels, onOff, parseNumber, parseTime } from '../format.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../dialog.js').Field} Field */
/** @typedef {import('../dialog.js').Values} Values */

/** @type {(kind: string, value: any) => string} */
function shown(kind, value) {
  if (value == null) return '';
  const formats = { switch: onOff, time: exactTime, size: exactSize, labels: () => labels(value).join('\n') };
  return /** @type {Record<string, (value: any) => string>} */ (formats)[kind]?.(value) ?? String(value);
}

/** @param {string} text */
const lines = text =>
  text
    .split('\n')
    .map(line => line.trim())
    .filter(Boolean);
/** @param {string} label */
const labelKey = label => label.split('=')[0];

/**
 * Fields for `settings`, which are rows of the daemon's table, and what the user has changed in them. Without `present`, a
 * field that stays empty changes nothing.
 * @param {Row[]} settings
 * @param {Row} [present] the values, by the fields of the API
 * @param {string} [group]
 */
export function settingsForm(settings, present, group) {
  const before = (/** @type {Row} */ { kind, field }) => shown(kind, present?.[field]);
  const changed = (/** @type {Values} */ values) => settings.filter(it => values[it.field] !== before(it));
  /** @type {(row: Row, text: string) => string[]} */
  const changedLabels = (row, text) => {
    const [old, now] = [lines(before(row)), lines(text)];
    return [
      ...old.filter(it => !now.map(labelKey).includes(labelKey(it))).map(it => `${labelKey(it)}=`),
      ...now.filter(it => !old.includes(it)),
    ];
  };
  /** @type {(row: Row, text: string) => string[]} */
  const words = (row, text) => {
    if (row.kind === 'switch') return [`--${text === 'on' ? '' : 'no-'}${row.option}`];
    if (row.kind === 'labels') return changedLabels(row, text).flatMap(it => option(row.option, it));
    return option(
      row.option,
      text || (row.kind === 'time' && row.off !== 'off' ? exactTime(Number(row.off)) : row.off),
    );
  };
  /** @type {(row: Row, text: string) => unknown} */
  const json = (row, text) => {
    if (row.kind === 'switch') return text === 'on';
    if (row.kind === 'labels') return Object.fromEntries(changedLabels(row, text).map(parseLabel));
    if (row.kind === 'text') return text || row.off;
    if (!text || text === row.off) return present ? null : 0;
    return row.kind === 'size' ? text : (row.kind === 'time' ? parseTime : parseNumber)(text);
  };
  return {
    fields: settings.map(
      row =>
        /** @type {Field} */ ({
          name: row.field,
          label: capitalised(
            row.kind === 'labels' ? row.field : row.option.replaceAll('-', ' ').replace('iops', 'IOPS'),
          ),
          hint: row.kind === 'labels' ? 'One KEY=VALUE per line' : row.help,
          value: before(row),
          type: row.kind === 'labels' ? 'lines' : undefined,
          choices: row.kind === 'switch' ? [...(present ? [] : ['']), 'on', 'off'] : undefined,
          group,
        }),
    ),
    /** @param {Values} values */
    options: values => changed(values).flatMap(row => words(row, values[row.field])),
    /** @param {Values} values */
    body: values => Object.fromEntries(changed(values).map(row => [row.field, json(row, values[row.field])])),
    /** @param {Values} values each changed option, with its value as one word */
    pairs: values =>
      changed(values).map(row => [
        row.option,
        row.kind === 'switch' ? values[row.field] : words(row, values[row.field])[1],
      ]),
  };
}

/** @param {string} label */
function parseLabel(label) {
  if (!label.includes('=')) throw new Error(`“${label}” is not a label like team=web`);
  return [labelKey(label), label.slice(labelKey(label).length + 1)];
}

/**
 * Fields for schedules. One that stays empty changes nothing.
 * @param {string[]} stores
 * @param {string} [group]
 */
export function schedulesForm(stores, group) {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const hint = "Like “hourly:24 daily:7 weekly:4”: when to make them, and how many to keep. Or 'off', or 'default'";
  /** @type {Field[]} */
  const fields = [
    { name: 'snapshots', label: 'Snapshots', hint },
    { name: 'backups', label: 'Backups', hint: stores.length ? 'In the same form' : 'They need a backup store' },
    { name: 'store', label: 'Store', choices: stores, shownIf: it => it.backups && stores.length },
    { name: 'at', label: 'Days begin at', hint: `Like 02:30, in ${zone}`, shownIf: it => it.snapshots || it.backups },
  ];
  return {
    fields: fields.map(it => ({ ...it, group })),
    /** @param {Values} values */
    options: values => [
      ...fields.flatMap(({ name }) => option(name, values[name])),
      ...option('time-zone', values.at && zone),
    ],
    /** @param {Values} values */
    body: ({ snapshots, backups, store, at }) => given({ snapshots, backups, store, at: at && `${at} ${zone}` }),
  };
}
