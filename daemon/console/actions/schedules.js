// The fields for the schedules of snapshots and backups.

import { given, option } from '../dialog.js';
import { exactTime, scheduleText } from '../format.js';

/** @typedef {import('../api.js').Row} Row */
/** @typedef {import('../fields.js').Choice} Choice */
/** @typedef {import('../fields.js').Field} Field */
/** @typedef {import('../fields.js').Values} Values */
/**
 * What one list of schedules is for. Backups without a store go to the one that the user chooses.
 * @typedef {{name: string, label: string, kind: 'snapshots' | 'backups', store?: string, own?: Row}} Target
 */

const USUAL = ['daily:7', 'hourly:24 daily:7', 'daily:7 weekly:4 monthly:6', 'weekly:4'];
const PERIODS = ['hourly', 'daily', 'weekly', 'monthly', 'yearly'];
/** @type {Record<string, number>} the units of a period as the daemon writes them, with the crate humantime */
const SECONDS = { s: 1, m: 60, h: 3600, day: 86400, month: 2630016, year: 31557600 };

/** @param {string} period like `1h30m` */
const milliseconds = period =>
  [...period.matchAll(/(\d+)(day|month|year|[smh])/g)].reduce((sum, it) => sum + 1000 * +it[1] * SECONDS[it[2]], 0);

/** @param {Target} target the periods and counts with which "Other…" begins */
const rulesOf = ({ own }) => /** @type {string} */ (own?.schedule ?? USUAL[0]).split(' ').map(it => it.split(':'));
/** @param {Target} target those with a period that has no name */
const unnamedRules = target => rulesOf(target).filter(([period]) => !PERIODS.includes(period));

/** @param {string | undefined} value */
const isOwn = value => !['', 'off', 'default'].includes(value ?? '');

/**
 * A list of schedules, and the fields for one that it lacks.
 * @type {(target: Target, first: Choice[], value: string) => Field[]}
 */
function listFields(target, first, value) {
  const { name, label, own } = target;
  const listed = [...new Set([...USUAL, value])].filter(isOwn);
  const shownIf = (/** @type {Values} */ it) => it[name] === 'other';
  const [[period, count] = []] = unnamedRules(target);
  return [
    {
      name,
      label,
      value,
      hint: own?.together.length ? `A new schedule is also for ${own.together.join(', ')}, in its group` : undefined,
      width: 'wide',
      choices: [...first, ...listed.map(it => /** @type {Choice} */ ([it, scheduleText(it)])), ['other', 'Other…']],
    },
    ...PERIODS.map(
      period =>
        /** @type {Field} */ ({
          name: `${name}_${period}`,
          label: `Keep ${period}`,
          value: rulesOf(target).find(it => it[0] === period)?.[1],
          type: 'number',
          width: 'narrow',
          shownIf,
        }),
    ),
    {
      name: `${name}_period`,
      label: 'Also one every',
      value: period && String(milliseconds(period)),
      type: 'time',
      unit: 'minutes',
      shownIf,
    },
    {
      name: `${name}_count`,
      label: 'Keep of those',
      value: count,
      type: 'number',
      required: true,
      shownIf: it => it[`${name}_period`],
    },
  ];
}

/** @type {(target: Target, values: Values) => string} */
function scheduleOf(target, values) {
  if (values[target.name] !== 'other') return values[target.name];
  const own = (/** @type {string} */ name) => Number(values[`${target.name}_${name}`]);
  const rules = [
    ...(own('period') ? [[exactTime(own('period')), own('count')]] : []),
    // These have no fields.
    ...unnamedRules(target).slice(1),
    ...PERIODS.filter(own).map(period => [period, own(period)]),
  ];
  return rules.map(it => it.join(':')).join(' ') || 'off';
}

/** @type {(prefix: string, shownIf: Field['shownIf'], hint: string, own?: Row) => Field[]} */
function clockFields(prefix, shownIf, hint, own) {
  const zone = own?.time_zone ?? Intl.DateTimeFormat().resolvedOptions().timeZone;
  return [
    { name: `${prefix}at`, label: 'Time of day', type: 'clock', value: own?.at ?? undefined, hint, shownIf },
    {
      name: `${prefix}time_zone`,
      label: 'Time zone',
      value: zone,
      choices: [...new Set(['UTC', ...Intl.supportedValuesOf('timeZone'), zone])],
      shownIf: it => it[`${prefix}at`],
    },
  ];
}

/** @type {(stores: string[], present?: Row[]) => Target[]} */
function targetsOf(stores, present) {
  const own = (/** @type {string | null} */ store) => present?.find(it => it.schedule && it.store === store);
  const backups = present
    ? stores.map((store, at) => ({ name: `backups${at || ''}`, label: `Backups in ${store}`, store, own: own(store) }))
    : stores.slice(0, 1).map(() => ({ name: 'backups', label: 'Backups' }));
  return [
    { name: 'snapshots', label: 'Snapshots', kind: 'snapshots', own: own(null) },
    ...backups.map(it => /** @type {Target} */ ({ ...it, kind: 'backups' })),
  ];
}

/** @param {Values} body of a request */
export const scheduleOptions = body =>
  Object.entries(body).flatMap(([name, value]) => option(name.replace('_', '-'), value));

/**
 * Fields for schedules, and what the user has changed in them. The form for one volume shows each of its schedules with its
 * store and its time of day. Other forms know nothing of what there is, and ask for these once.
 * @param {string[]} stores those that take backups
 * @param {object} options
 * @param {Row[]} [options.defaults] those of the cluster; missing if the form is for these
 * @param {Row[]} [options.present] the schedules of the one volume that the form is for
 * @param {boolean} [options.isNew] whether the volume is about to be created
 * @param {string} [options.group]
 */
export function schedulesForm(stores, { defaults, present, isNew, group }) {
  const targets = targetsOf(stores, present);
  const defaultsOf = (/** @type {Target} */ { kind, store }) =>
    (defaults ?? []).filter(it => (store ? it.store === store : Boolean(it.store) === (kind === 'backups')));
  /** @param {Target} target */
  const before = target => {
    if (!present) return '';
    if (target.own) return target.own.inherited ? 'default' : target.own.schedule;
    return defaultsOf(target).length ? 'off' : 'default';
  };
  /** @param {Target} target */
  const first = target => {
    const usual = target.own?.inherited ? target.own : defaultsOf(target).find(it => !it.label);
    return /** @type {Choice[]} */ (
      [
        !present && !isNew && ['', 'No change'],
        defaults && [isNew ? '' : 'default', `Default (${scheduleText(usual?.schedule).toLowerCase()})`],
        ['off', 'None'],
      ].filter(Boolean)
    );
  };
  const hasOwn = (/** @type {Target[]} */ some) => (/** @type {Values} */ values) =>
    some.some(it => isOwn(scheduleOf(it, values)));
  const hint = isNew ? 'If empty: midnight in UTC' : 'If empty: as before, or midnight in UTC';
  const fields = targets.flatMap(it => [
    ...listFields(it, first(it), before(it)),
    ...(present ? clockFields(`${it.name}_`, hasOwn([it]), hint, it.own) : []),
  ]);
  if (!present)
    fields.push(
      {
        name: 'store',
        label: 'Backup store',
        value: defaults?.find(it => it.store)?.store,
        choices: stores,
        hint: stores.length > 1 ? 'Each store can have its own schedule' : undefined,
        width: 'wide',
        shownIf: it => it.backups && (stores.length > 1 || isOwn(it.backups)),
      },
      ...clockFields('', hasOwn(targets), hint),
    );
  if (!stores.length) fields[0].hint = 'For backups, first add a backup store on the page Backups';

  /** @type {(target: Target, values: Values) => Values[]} */
  const changed = (target, values) => {
    const [{ name, kind, own }, schedule] = [target, scheduleOf(target, values)];
    const [at, time_zone] = ['at', 'time_zone'].map(it => values[present ? `${name}_${it}` : it]);
    const clock = isOwn(schedule) && at ? { at, time_zone } : undefined;
    const hasMoved = clock && (at !== own?.at || time_zone !== own?.time_zone);
    if (schedule === before(target) && !hasMoved) return [];
    const store = kind === 'backups' ? (target.store ?? (values.store || stores[0])) : undefined;
    return [/** @type {Values} */ (given({ [kind]: schedule, store, ...clock }))];
  };
  /** @param {Values} values */
  const bodies = values => targets.flatMap(it => changed(it, values));
  return {
    fields: fields.map(it => ({ ...it, group })),
    /** One for each schedule that changes. */
    bodies,
    /** @type {(values: Values) => Values} all in one, for a form without `present` */
    body: values => Object.assign({}, ...bodies(values)),
  };
}

/**
 * The volumes to which a request is sent, each with the others of its group. A group stays together if all of it is chosen,
 * or if it gets a new schedule on the page of one of its volumes.
 * @type {(volumes: Row[], body: Values, isOnPage: boolean) => [volume: Row, together: string[]][]}
 */
export function groupsOf(volumes, { store, snapshots, backups }, isOnPage) {
  const [chosen, reached] = [new Set(volumes.map(it => it.name)), new Set()];
  return volumes.flatMap(volume => {
    if (reached.has(volume.name)) return [];
    const groups = /** @type {[string | null, string[]][]} */ (volume.groups ?? []);
    const others = groups.find(it => it[0] === (store ?? null))?.[1] ?? [];
    const stays = isOwn(snapshots ?? backups) && (isOnPage || others.every(it => chosen.has(it)));
    if (stays) others.forEach(it => reached.add(it));
    return [[volume, stays ? others : []]];
  });
}
