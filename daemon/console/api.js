// Requests to the daemon. The login holds in all tabs, and is never a cookie.

import { redraw } from './dom.js';

/** @typedef {Record<string, any>} Row a JSON object of the daemon */
/** @typedef {[method: string, path: string, body?: object]} Change */
/** @typedef {{value?: any, error?: Error, askedMs?: number}} Reading it has `askedMs` while it waits for an answer */

/** Longer than the daemon waits for the cluster. */
const TIMEOUT_MS = 25000;
/** For what is read from a backup store, or comes with a secret. */
const SLOW_TIMEOUT_MS = 600000;

/** The daemon has answered, and refused. */
export class Refusal extends Error {
  /** @param {Row} failure as the API reports it @param {number} [status] */
  constructor(failure, status) {
    super(failureText(failure));
    this.status = status;
    /** @type {string | undefined} */
    this.code = failure.code;
    /** @type {string | undefined} */
    this.field = failure.field;
  }
}

/** @param {number} ms */
export const sleep = ms => new Promise(resolve => setTimeout(resolve, ms));
/**
 * It names commands, as the dialogs do, and not requests.
 * @type {(failure: Row) => string}
 */
export const failureText = ({ error, torusctl_error }) => torusctl_error ?? error;
/** Over plain HTTP, browsers have no `crypto.randomUUID`. */
export const newKey = () => crypto.getRandomValues(new Uint32Array(4)).join('-');

/** The keys in `localStorage`. A proxy may serve several clusters under one name. */
export const [SECRET, USER] = ['secret', 'user'].map(key => `${location.pathname} ${key}`);
export const forgetLogin = () => [SECRET, USER].forEach(key => localStorage.removeItem(key));

/** @type {(path: string, options?: RequestInit, timeoutMs?: number) => Promise<any>} */
export async function request(path, options = {}, timeoutMs = SLOW_TIMEOUT_MS) {
  const password = localStorage[SECRET];
  const headers = { ...options.headers, ...(password && { Authorization: `Bearer ${encodeURIComponent(password)}` }) };
  const answer = await fetch(path, { ...options, headers, signal: AbortSignal.timeout(timeoutMs) });
  const body = await (answer.headers.get('Content-Type')?.includes('json') ? answer.json() : answer.text());
  if (answer.status === 401 && password === localStorage[SECRET]) forgetLogin();
  // Without JSON, it may be a proxy that has given up waiting.
  if (answer.status >= 500 && !body.error) throw new Error(body.trim());
  if (!answer.ok) throw new Refusal(body.error ? body : { error: body.trim() }, answer.status);
  return body;
}

/** Listing a store reads all its manifests, so going from one volume to the next does not repeat that. */
const LISTING_KEPT_MS = 60000;

/** @type {Map<string, Reading & {readMs: number, isOutdated?: boolean}>} `readMs` is infinite while it is being read */
const readings = new Map();

/**
 * What is known of `path` now. It is read if that is older than `everyMs`, and then the page is drawn again. By default, it
 * is read once for each visit of a view, and after each change.
 * @type {(path: string, everyMs?: number) => Reading}
 */
export function read(path, everyMs = Infinity) {
  const known = readings.get(path);
  if (known && !known.isOutdated && known.readMs + everyMs > performance.now()) return known;
  const own = { ...known, readMs: Infinity, isOutdated: false, askedMs: performance.now() };
  readings.set(path, own);
  request(path, {}, everyMs < Infinity ? TIMEOUT_MS : SLOW_TIMEOUT_MS)
    .then(
      value => Object.assign(own, { value, error: undefined }),
      error => Object.assign(own, { error }),
    )
    .finally(() => {
      Object.assign(own, { readMs: performance.now(), askedMs: undefined });
      redraw();
    });
  return own;
}

/** @param {string} path */
const isListing = path => path.startsWith('api/v1/backups');

/**
 * Has everything read again when it is next needed. Until then, what was read stays.
 * @param {boolean} withListings
 */
export function outdate(withListings) {
  readings.forEach((it, path) => (it.isOutdated ||= withListings || !isListing(path)));
  redraw();
}

/**
 * For another view, or without `kept` for another user.
 * @param {string} [kept] a path
 */
export const forget = kept =>
  readings.forEach(
    ({ error, readMs }, path) =>
      path === kept ||
      (kept && isListing(path) && !error && readMs + LISTING_KEPT_MS > performance.now()) ||
      readings.delete(path),
  );

/**
 * Begins a change. Returns its result or its job. A second call with the same `key` repeats nothing.
 * @type {(change: Change, key: string, waits: boolean, isWanted: () => boolean) => Promise<Row>}
 */
export async function begin([method, path, body], key, waits, isWanted) {
  const type = method === 'PATCH' ? 'application/merge-patch+json' : 'application/json';
  const headers = { 'Content-Type': type, 'Idempotency-Key': key, ...(!waits && { Prefer: 'respond-async' }) };
  for (; isWanted(); await sleep(1000)) {
    try {
      return await request(`api/v1/${path}`, { method, headers, body: JSON.stringify(body) });
    } catch (error) {
      if (!(error instanceof Refusal && error.status === 429)) throw error;
    }
  }
  throw new Refusal({ error: 'not started, because the dialog was closed' });
}

/**
 * Waits for the end of what `begin` has returned. Returns the result.
 * @type {(job: Row, report: (progress: string) => void) => Promise<Row>}
 */
export async function finish(job, report) {
  if (!job.operation) return job;
  for (let pauseMs = 30; job.state === 'running'; pauseMs = Math.min(2 * pauseMs, 1000)) {
    report(job.progress ?? 'working');
    await sleep(pauseMs);
    // Whatever keeps the daemon from answering, the job may go on.
    job = await request(`api/v1/jobs/${job.id}`).catch(cause =>
      cause.status === 429 ? job : Promise.reject(new Error(cause.message)),
    );
  }
  if (job.error) throw new Refusal(job.error);
  return job.result;
}
