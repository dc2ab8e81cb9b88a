// Requests to the daemon. The login stays in this tab, and is never a cookie.

/** @typedef {import('./table.js').Row} Row */
/** @typedef {[method: string, path: string, body?: object]} Change */

/** The daemon has answered, and refused. */
export class Refusal extends Error {}

/** @type {(path: string, options?: RequestInit) => Promise<Response>} */
export function request(path, options = {}) {
  const { password } = sessionStorage;
  const headers = { ...options.headers, ...password && { Authorization: `Bearer ${encodeURIComponent(password)}` } };
  return fetch(path, { ...options, headers, signal: AbortSignal.timeout(25000) });
}

/** @type {(path: string, options?: RequestInit) => Promise<Row>} */
export async function api(path, options) {
  const answer = await request(`api/v1/${path}`, options);
  const json = await answer.json();
  if (answer.status === 401) sessionStorage.clear();
  if (!answer.ok) throw new Refusal(json.error);
  return json;
}

/**
 * Makes a change, and waits for its end. Returns its warnings. A second call with the same `key` only waits.
 * @type {(change: Change, key: string, report: (progress: string) => void) => Promise<string[]>}
 */
export async function perform([method, path, body], key, report) {
  const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': key };
  let job = await api(path, { method, headers, body: JSON.stringify(body) });
  while (job.state === 'running') {
    report(job.progress ?? 'Working');
    await new Promise(resolve => setTimeout(resolve, 1000));
    // Whatever keeps the daemon from answering, the job may go on.
    job = await api(`jobs/${job.id}`).catch(cause => Promise.reject(new Error(cause.message)));
  }
  if (job.error) throw new Refusal(job.error.error);
  return (job.result ?? job).warnings ?? [];
}
