// The fields for the settings of volumes. The daemon says which settings there are, and the cluster which values they can have.

import { option } from '../dialog.js';
import { bytes, capitalised, count, duration, exactSize, exactTime, labels, naturally, onOff } from '../format.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../fields.js').Choice} Choice */
/** @typedef {import('../fields.js').Field} Field */
/** @typedef {import('../fields.js').Values} Values */

const [SAFETY, PLACES, LIMITS, OTHERS] = ['Copies and history', 'Disks and space', 'Speed limits', 'Labels'];
const COPIES_OFFERED = 5;

/**
 * In the order of the forms. A setting that is missing here is shown last, with the help of its option.
 * @type {Record<string, Omit<Field, 'name'> | undefined>}
 */
const WORDS = {
  replication: { group: SAFETY, label: 'Copies', hint: 'Each is on another host, if there are enough' },
  history_ms: {
    group: SAFETY,
    label: 'History',
    unit: 'hours',
    placeholder: 'Off',
    hint: 'Go back to any second of this time; 0 is off',
  },
  history_min_ms: {
    group: SAFETY,
    label: 'Guaranteed history',
    unit: 'hours',
    placeholder: 'None',
    hint: 'When space runs out, writes fail before this goes',
  },
  history_budget: {
    group: SAFETY,
    label: 'Space for the history',
    unit: 'GiB',
    placeholder: 'As much as its data',
    hint: 'What it keeps when other volumes need space',
  },
  compress: { group: PLACES, label: 'Compression', hint: 'For what is written from now on' },
  home: { group: PLACES, label: 'Keep a copy on', hint: 'Reads are fastest on a host that has a copy' },
  class: { group: PLACES, label: 'Disks for new data' },
  cold_class: { group: PLACES, label: 'Disks for old data' },
  cold_code: { group: PLACES, label: 'Erasure code for old data', hint: 'It takes less space than copies' },
  cold_after_ms: { group: PLACES, label: 'Data is old after', unit: 'days' },
  iops: { group: LIMITS, label: 'Requests per second', placeholder: 'No limit' },
  bytes_per_second: { group: LIMITS, label: 'Data per second', unit: 'MiB', placeholder: 'No limit' },
  burst_ms: {
    group: LIMITS,
    label: 'Burst',
    unit: 'seconds',
    placeholder: 'None',
    hint: 'An idle volume saves up its limits for this long',
  },
  labels: {
    group: OTHERS,
    label: 'Labels',
    hint: 'One per line, like team=web',
    width: 'wide',
    fault: text => lines(text).some(it => !it.includes('=')) && 'Write each label with an equals sign, like team=web.',
  },
};

/** @type {(cluster: Row) => Choice[]} */
export const copyChoices = ({ summary: { hosts }, defaults }) =>
  Array.from({ length: Math.max(COPIES_OFFERED, defaults.replication) }, (_, at) => [
    String(at + 1),
    `${at + 1}${at < hosts.count ? '' : ` (the cluster has ${count(hosts.count, 'host')})`}`,
  ]);

/** @type {(cluster: Row, row: Row) => Choice[] | undefined} */
function choicesOf(cluster, { field, kind }) {
  const { peers, codes, defaults } = cluster;
  const disks = /** @type {Row[]} */ (peers).filter(it => it.member);
  const existing = (/** @type {string} */ name) =>
    [...new Set(disks.map(it => it[name]).filter(Boolean))].sort(naturally);
  const [classes, hosts] = [existing('class').map(it => [it, it]), existing('host').map(it => [it, it])];
  const code = (/** @type {string} */ name) => {
    const [data, parity] = name.split('+').map(Number);
    return [name, `${name}: ${(data + parity) / data} × the data, ${parity} of ${data + parity} may fail`];
  };
  /** @type {Record<string, string[][]>} */
  const lists = {
    replication: [['default', `Default (${defaults.replication})`], ...copyChoices(cluster)],
    home: [['none', 'No particular host'], ['follow', 'The host that uses it'], ...hosts],
    class: [['any', 'Any'], ...classes],
    cold_class: [['off', 'The same'], ...classes],
    cold_code: [['off', 'None'], ...codes.map(code)],
  };
  return /** @type {Choice[]} */ (kind === 'switch' ? ['on', 'off'].map(it => [it, capitalised(it)]) : lists[field]);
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
 * The value of a setting in its field.
 * @type {(row: Row, all: Row) => string}
 */
function valueOf({ kind, field, off }, { [field]: value }) {
  if (kind === 'switch') return onOff(value);
  if (kind === 'labels') return labels(value).join('\n');
  return String(value ?? (kind === 'text' || field === 'replication' ? off : ''));
}

/** @type {(cluster: Row, row: Row, value: string) => string} */
function textOf(cluster, row, value) {
  const choices = choicesOf(cluster, row);
  if (choices) return choices.find(([own]) => own === value)?.[1] ?? value;
  return value ? (row.kind === 'time' ? duration : row.kind === 'size' ? bytes : String)(Number(value)) : 'Off';
}

/** @param {Row[]} rows of the daemon's table */
function inOrder(rows) {
  const known = Object.keys(WORDS).flatMap(field => rows.filter(it => it.field === field));
  return [...known, ...rows.filter(it => !WORDS[it.field])];
}

/** @type {(row: Row) => Omit<Field, 'name'>} */
const wordsOf = ({ field, option, help }) => WORDS[field] ?? { group: OTHERS, label: capitalised(option), hint: help };

/** @type {(cluster: Row, present: Row) => [label: string, text: string][]} */
export const describeDefaults = (cluster, present) =>
  inOrder(cluster.settings)
    .filter(row => row.has_default)
    .map(row => [wordsOf(row).label, textOf(cluster, row, valueOf(row, present))]);

/**
 * Fields for settings, and what the user has changed in them. Without `present`, a field that stays empty changes nothing.
 * @param {Row} cluster
 * @param {object} options
 * @param {Row} [options.present] the values, by the fields of the API
 * @param {boolean} [options.isNew] whether the volume is about to be created
 * @param {boolean} [options.areDefaults] whether the form is for those of the cluster
 */
export function settingsForm(cluster, { present, isNew, areDefaults }) {
  const settings = inOrder(cluster.settings).filter(row => row.has_default || !areDefaults);
  const before = (/** @type {Row} */ row) => (present ? valueOf(row, present) : '');
  const changed = (/** @type {Values} */ values) => settings.filter(it => values[it.field] !== before(it));
  /** @type {(row: Row) => Field} */
  const fieldOf = row => {
    const [words, value] = [wordsOf(row), before(row)];
    const field = {
      ...words,
      name: row.field,
      option: row.option,
      value,
      group: areDefaults ? undefined : words.group,
    };
    const preset = row.has_default && `Default (${textOf(cluster, row, valueOf(row, cluster.defaults)).toLowerCase()})`;
    const blank = isNew ? preset : !present && 'No change';
    // A default cannot name a host.
    const choices = choicesOf(cluster, row)?.slice(0, areDefaults && row.field === 'home' ? 2 : undefined);
    if (!choices) {
      const type = row.kind === 'labels' ? 'lines' : row.kind === 'text' ? undefined : row.kind;
      return { ...field, type, placeholder: blank || words.placeholder };
    }
    if (blank) choices.unshift(['', blank]);
    else if (isNew) choices[0][0] = '';
    return { ...field, choices: choices.some(([own]) => own === value) ? choices : [...choices, value] };
  };
  /** @type {(row: Row, text: string) => string[]} */
  const changedLabels = (row, text) => {
    const [old, now] = [lines(before(row)), lines(text)];
    return [
      ...old.filter(it => !now.map(labelKey).includes(labelKey(it))).map(it => `${labelKey(it)}=`),
      ...now.filter(it => !old.includes(it)),
    ];
  };
  /** @type {(row: Row, text: string) => string} */
  const word = ({ kind, off }, text) => {
    const own = text === '' || (text === '0' && off === 'off') ? off : text;
    return own === 'off'
      ? own
      : kind === 'time'
        ? exactTime(Number(own))
        : kind === 'size'
          ? exactSize(Number(own))
          : own;
  };
  /** @type {(row: Row, text: string) => string[]} */
  const words = (row, text) => {
    if (row.kind === 'switch') return [`--${text === 'on' ? '' : 'no-'}${row.option}`];
    if (row.kind === 'labels') return changedLabels(row, text).flatMap(it => option(row.option, it));
    return option(row.option, word(row, text));
  };
  /** @type {(row: Row, text: string) => unknown} */
  const json = (row, text) => {
    if (row.kind === 'switch') return text === 'on';
    if (row.kind === 'labels')
      return Object.fromEntries(changedLabels(row, text).map(it => [labelKey(it), it.slice(labelKey(it).length + 1)]));
    return row.kind === 'text' ? text : !text || text === 'default' ? null : Number(text);
  };
  return {
    fields: settings.map(fieldOf),
    /** @param {Values} values */
    options: values => changed(values).flatMap(row => words(row, values[row.field])),
    /** @param {Values} values */
    body: values => Object.fromEntries(changed(values).map(row => [row.field, json(row, values[row.field])])),
    /** @param {Values} values each changed option, with its value as one word */
    pairs: values => changed(values).map(row => [row.option, word(row, values[row.field])]),
  };
}
