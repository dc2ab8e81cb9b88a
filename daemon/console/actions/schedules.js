// The fields for the schedules of snapshots and backups.

import { given, option } from '../dialog.js';
import { exactTime, scheduleText } from '../format.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../fields.js').Choice} Choice */
/** @typedef {import('../fields.js').Field} Field */
/** @typedef {import('../fields.js').Values} Values */
/** @typedef {'snapshots' | 'backups'} Kind */

const USUAL = ['daily:7', 'hourly:24 daily:7', 'daily:7 weekly:4 monthly:6', 'weekly:4'];
const PERIODS = ['hourly', 'daily', 'weekly', 'monthly', 'yearly'];

/** @type {(kind: Kind, rows: Row[]) => Row | undefined} */
const find = (kind, rows) => rows.find(it => it.schedule && Boolean(it.store) === (kind === 'backups'));

/**
 * A list of schedules, and the fields for one that it lacks.
 * @type {(kind: Kind, label: string, first: Choice[], value?: string) => Field[]}
 */
function kindFields(kind, label, first, value) {
  const listed = [...new Set([...USUAL, value ?? USUAL[0]])].filter(it => first.every(([own]) => own !== it));
  const shownIf = (/** @type {Values} */ it) => it[kind] === 'other';
  return [
    {
      name: kind,
      label,
      value,
      width: 'wide',
      choices: [...first, ...listed.map(it => /** @type {Choice} */ ([it, scheduleText(it)])), ['other', 'Other…']],
    },
    ...PERIODS.map(
      period =>
        /** @type {Field} */ ({
          name: `${kind}_${period}`,
          label: `Keep ${period}`,
          value: period === 'daily' ? '7' : '',
          type: 'number',
          width: 'narrow',
          shownIf,
        }),
    ),
    { name: `${kind}_period`, label: 'Also one every', type: 'time', unit: 'minutes', shownIf },
    {
      name: `${kind}_count`,
      label: 'Keep of those',
      type: 'number',
      required: true,
      shownIf: it => it[`${kind}_period`],
    },
  ];
}

/** @type {(kind: Kind, values: Values) => string} */
function scheduleOf(kind, values) {
  if (values[kind] !== 'other') return values[kind] ?? '';
  const own = (/** @type {string} */ name) => Number(values[`${kind}_${name}`]);
  const rules = PERIODS.filter(own).map(period => `${period}:${own(period)}`);
  return [...(own('period') ? [`${exactTime(own('period'))}:${own('count')}`] : []), ...rules].join(' ') || 'off';
}

/**
 * Fields for schedules, and what the user has changed in them.
 * @param {string[]} stores those that take backups
 * @param {object} options
 * @param {Row[]} [options.defaults] those of the cluster; missing if the form is for these
 * @param {Row[]} [options.present] the schedules of the one volume that the form is for
 * @param {boolean} [options.isNew] whether the volume is about to be created
 * @param {string} [options.group]
 */
export function schedulesForm(stores, { defaults, present, isNew, group }) {
  const kinds = /** @type {Kind[]} */ (stores.length ? ['snapshots', 'backups'] : ['snapshots']);
  const before = (/** @type {Kind} */ kind) => {
    const own = find(kind, present ?? []);
    return present
      ? own && !own.inherited
        ? own.schedule
        : !own && find(kind, defaults ?? [])
          ? 'off'
          : 'default'
      : '';
  };
  const byDefault = (/** @type {Kind} */ kind) =>
    find(kind, [...(present ?? []).filter(it => it.inherited), ...(defaults ?? []).filter(it => !it.label)])?.schedule;
  const first = (/** @type {Kind} */ kind) =>
    /** @type {Choice[]} */ (
      [
        !present && !isNew && ['', 'No change'],
        defaults && [isNew ? '' : 'default', `Default (${scheduleText(byDefault(kind)).toLowerCase()})`],
        ['off', 'None'],
      ].filter(Boolean)
    );
  const isOwn = (/** @type {string | undefined} */ value) => !['', 'off', 'default'].includes(value ?? '');
  const hasOwn = (/** @type {Values} */ values) => kinds.some(kind => isOwn(scheduleOf(kind, values)));
  const start = present?.find(it => it.at);
  const zone = start?.time_zone ?? Intl.DateTimeFormat().resolvedOptions().timeZone;
  const store = find('backups', present ?? [])?.store;
  /** @type {Field[]} */
  const fields = [
    ...kinds.flatMap(kind => kindFields(kind, kind === 'backups' ? 'Backups' : 'Snapshots', first(kind), before(kind))),
    {
      name: 'store',
      label: 'Backup store',
      value: store,
      choices: stores,
      hint: stores.length > 1 ? 'Each store can have its own schedule' : undefined,
      width: 'wide',
      shownIf: it => it.backups && (stores.length > 1 || isOwn(it.backups)),
    },
    {
      name: 'at',
      label: 'Time of day',
      type: 'clock',
      value: start?.at,
      hint: isNew ? 'If empty: midnight in UTC' : 'If empty: as before, or midnight in UTC',
      shownIf: hasOwn,
    },
    {
      name: 'time_zone',
      label: 'Time zone',
      value: zone,
      choices: [...new Set(['UTC', ...Intl.supportedValuesOf('timeZone'), zone])],
      shownIf: it => it.at,
    },
  ];
  if (!stores.length) fields[0].hint = 'For backups, first add a backup store on the page Backups';
  /** @param {Values} values */
  const body = values => {
    const hasMoved = values.at && (values.at !== start?.at || values.time_zone !== zone);
    const isChanged = (/** @type {Kind} */ kind) =>
      scheduleOf(kind, values) !== before(kind) ||
      (isOwn(values[kind]) && (hasMoved || (kind === 'backups' && values.store !== store)));
    const changed = Object.fromEntries(kinds.filter(isChanged).map(kind => [kind, scheduleOf(kind, values)]));
    const { at, time_zone } = Object.values(changed).some(isOwn) ? values : /** @type {Values} */ ({});
    return /** @type {Values} */ (
      given({ ...changed, store: changed.backups && (values.store || stores[0]), at, time_zone })
    );
  };
  return {
    fields: fields.map(it => ({ ...it, group })),
    body,
    /** @param {Values} values */
    options: values => Object.entries(body(values)).flatMap(([name, value]) => option(name.replace('_', '-'), value)),
  };
}
