// Sends all requests to the router: the event stream, and the queries of the details panel.

const RETRY_MS = 2000;
/** The router sends a keepalive every 10 s. After this much silence, the data on the page is stale. */
const SILENCE_MS = 30_000;
const QUERY_TIMEOUT_MS = 40_000;
const UNREACHABLE = "the router does not answer. Run `weave check` on its host, and check your SSH tunnel or proxy";

class Refused extends Error {
  status = 0;
}

/** @param {string} path @param {string} method @param {AbortSignal} signal */
async function request(path, method, signal) {
  const token = sessionStorage.getItem("token");
  // A header cannot have every character, and fetch would report that as a failed connection.
  const credentials = token?.replace(/[^!-~]/g, "?");
  const headers = { "X-Weave-UI": "1", ...(credentials ? { Authorization: `Bearer ${credentials}` } : {}) };
  const response = await fetch(path, { method, headers, signal });
  if (response.ok) return response;
  const body = await response.json().catch(() => ({})); // a proxy's error page is not JSON
  throw Object.assign(new Refused(body.error ?? `HTTP status ${response.status}`), { status: response.status });
}

/** @param {unknown} error */
function messageOf(error) {
  // A TypeError is a failed connection. Browsers word it differently, and name no cause.
  if (error instanceof TypeError) return UNREACHABLE;
  return error instanceof Error ? error.message : String(error);
}

/**
 * Return the router's JSON response, or an object with the key `Error`.
 * @param {string} method @param {string} path @param {Record<string, string>} parameters
 */
export async function query(method, path, parameters) {
  try {
    const url = `${path}?${new URLSearchParams(parameters)}`;
    return await (await request(url, method, AbortSignal.timeout(QUERY_TIMEOUT_MS))).json();
  } catch (error) {
    return { Error: messageOf(error) };
  }
}

/**
 * Read the event stream, and reconnect after a failure. Return when the router denies access.
 * @param {(name: string, json: string) => void} onEvent
 * @param {(message: string, needsToken: boolean) => void} onFailure
 */
export async function follow(onEvent, onFailure) {
  for (;;) {
    const connection = new AbortController();
    try {
      await readEvents(connection, onEvent);
    } catch (error) {
      const status = error instanceof Refused ? error.status : 0;
      onFailure(messageOf(error), status === 401);
      if (status >= 400 && status < 500) return;
    } finally {
      connection.abort();
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

/** @param {AbortController} connection @param {(name: string, json: string) => void} onEvent */
async function readEvents(connection, onEvent) {
  const { body } = await request("events?pairs", "GET", connection.signal);
  const reader = /** @type {ReadableStream} */ (body).getReader();
  const decoder = new TextDecoder();
  let name = "";
  let line = "";
  for (;;) {
    const timer = setTimeout(() => connection.abort(new Error(UNREACHABLE)), SILENCE_MS);
    const { done, value } = await reader.read().finally(() => clearTimeout(timer));
    if (done) throw new Error(UNREACHABLE);
    const [continuation = "", ...starts] = decoder.decode(value, { stream: true }).split("\n");
    line += continuation;
    for (const start of starts) {
      if (line.startsWith("event: ")) name = line.slice(7);
      else if (line.startsWith("data: ")) onEvent(name, line.slice(6));
      line = start;
    }
  }
}
