// Client for the pool's public HTTP API. The access token is kept in this tab's session storage and is
// sent only in the Authorization header.

import { setClock, sleep } from "./clock.js";
import { capitalize, formatTimesIn } from "./format.js";
import { batch, computed, signal } from "./library.js";

const TOKEN_KEY = "licraft-token";
const NAME_KEY = "licraft-name";
const TIMEOUT_MS = 8000;
const KEY_RETRY_MS = 1000;
const KEY_RETRIES = 20;
const OLDER_SERVER = "The responding server runs an older release. Use its own web UI, or finish the upgrade.";

export const GUEST = "guest";
export const CLIENT = "client";
export const HELPDESK = "helpdesk";
export const READER = "reads";
export const ADMINISTRATOR = "administers";

export const roleLabel = (name) => ({ [ADMINISTRATOR]: "full access", [READER]: "read-only" })[name] ?? name;

/** The base URL for requests, with a trailing slash, or "" for the server that served the web UI. */
export const baseUrl = signal("");
/** The response to `GET /v1/me`, or null until it has arrived. */
export const me = signal(null);
/** Why the pool now rejects this tab's token, or "" if it does not. */
export const tokenRejected = signal("");
/** Why the last sign-in with a company account has failed. */
export const signInError = signal("");

/** The user's role: "" if a token is required, and undefined until the role is known. */
export const role = computed(() => (me.value ? (me.value.sees ? me.value.role : "") : undefined));
export const canView = () => role.value !== "";
export const canChange = () => role.value === ADMINISTRATOR;
/** Whether the user may revoke seats, reorder the queue and assign named users. */
export const canSupport = () => canChange() || role.value === HELPDESK;
/** Whether the user may read the audit log, notifications and usage reports. */
export const canAudit = () => canChange() || role.value === READER;
export const canSeeNames = () => Boolean(me.value?.sees_names);
/** Whether the user may read the license, the policy and the sites. */
export const canSeeLicenseAndPolicy = () => canSeeNames() && role.value !== GUEST;

export const currentToken = () => sessionStorage.getItem(TOKEN_KEY);
export const signedIn = () => Boolean(currentToken());
const isIdToken = (token) => /^eyJ.*\..*\./.test(token);

let renewToken = () => null;
/** Set the function that may replace the token before a request, or after the pool has rejected it. */
export const setRenewer = (renewer) => (renewToken = renewer);

export const myName = () => me.value?.name || sessionStorage.getItem(NAME_KEY) || "";
export const setName = (name) => sessionStorage.setItem(NAME_KEY, name);

/** An HTTP error response. Its message is the server's human-readable explanation. */
export class ApiError extends Error {
  constructor(status, problem) {
    super(problem.detail || problem.title || `the server responded with status ${status}`);
    if (status === 412) this.message = formatTimesIn(capitalize(this.message)).replace(/\.?$/, ".");
    if (this.message.includes("openapi.json lists the endpoints")) this.message = OLDER_SERVER;
    this.status = status;
    this.code = problem.code || "";
    this.field = problem.field || "";
    this.cause = problem.cause || "";
  }
}

/** The text to show for a failed request: the server's explanation, or `otherwise` if there was no response. */
export const describeError = (error, otherwise = "No server is responding.") => (error instanceof ApiError ? error.message : otherwise);

const bearer = (token) => (token ? { Authorization: `Bearer ${token}` } : {});

export function headers(more = {}) {
  const name = sessionStorage.getItem(NAME_KEY);
  return {
    ...more,
    ...bearer(!tokenRejected.peek() && currentToken()),
    ...(name && { "Licraft-User": encodeURIComponent(name) }),
  };
}

let lastReceivedAt = 0;

/** Whether any response data has arrived in the last `ms` milliseconds. */
export const receivedDataWithin = (ms) => Date.now() - lastReceivedAt < ms;

/**
 * Behind a load balancer, the path that makes one server respond to every request. Otherwise, cursors
 * and reports in progress would start over each time, and data could go back in time.
 */
let pinnedPath = "";

/** Whether the web UI was opened at the public URL of `pool`, a response to `GET /v1/pool`. */
export const usesPublicUrl = (pool) => Boolean(pool.public_url) && new URL(pool.public_url).origin === location.origin;

/** Stay with the server that sent `pool` while it is serving, if requests could reach any server. */
export function pinServer(pool) {
  pinnedPath = usesPublicUrl(pool) && pool.state === "serving" ? `server-${pool.server}/` : "";
}

/** Send a request. Repeat it while the server fetches the identity provider's new key. */
async function send(path, options, retries = KEY_RETRIES) {
  try {
    return await sendToPool(path, options);
  } catch (error) {
    if (error.cause !== "signing_key_unknown" || !retries) throw error;
    await sleep(KEY_RETRY_MS);
    return send(path, options, retries - 1);
  }
}

/** Send a request. Repeat it for any server if the load balancer or the pinned server has failed. */
async function sendToPool(path, options) {
  options.signal?.throwIfAborted();
  const pinned = pinnedPath;
  if (!pinned) return sendOnce(path, options);
  try {
    return await sendOnce(pinned + path, options);
  } catch (error) {
    const notRelayed = error.cause === "relay_failed";
    if (notRelayed || !error.status || error.status > 500) pinnedPath = "";
    if (!notRelayed && (options.method || !(error.status > 500))) throw error;
    return sendOnce(path, options);
  }
}

/** Send one request, and abort it if no data arrives for `timeoutMs` milliseconds. */
async function sendOnce(path, { timeoutMs = TIMEOUT_MS, ...options }) {
  const controller = new AbortController();
  let timer;
  const resetTimer = () => {
    clearTimeout(timer);
    timer = setTimeout(() => controller.abort(new DOMException("timed out", "TimeoutError")), timeoutMs);
  };
  resetTimer();
  try {
    const url = baseUrl.peek() + path;
    const response = await fetch(url, { ...options, cache: "no-store", signal: controller.signal });
    setClock(response.headers.get("Date"));
    const parts = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (let part; parts && !(part = await parts.read()).done; resetTimer()) {
      lastReceivedAt = Date.now();
      text += part.value;
    }
    const result = /json/.test(response.headers.get("Content-Type")) && text ? JSON.parse(text) : null;
    if (result && response.headers.has("ETag")) Object.defineProperty(result, "etag", { value: response.headers.get("ETag") });
    if (response.ok) return result;
    throw new ApiError(response.status, result ?? {});
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Send a request and return the JSON body. Throws ApiError, or a network error if there is no response.
 * A change that is `basedOn` an earlier result fails with 412 if someone has changed its subject since.
 */
export async function apiRequest(path, { body, basedOn, ...options } = {}) {
  const sent = typeof body === "object" ? JSON.stringify(body) : body;
  await renewToken(false);
  try {
    return await send(path, { ...options, body: sent, headers: headers(basedOn?.etag && { "If-Match": basedOn.etag }) });
  } catch (error) {
    if (error.status === 401) {
      error.message = "a valid token is required: sign in"; // The server's text is for API clients.
      await loadRole().catch(() => {});
    }
    throw error;
  }
}

/** Return the role and permissions of a token. If the pool refuses it, return only the error, as `refusal`. */
export function identifyToken(token) {
  return send("v1/me", { headers: bearer(token) }).catch((refusal) => {
    if (![401, 403].includes(refusal.status)) throw refusal;
    return { refusal };
  });
}

function describeRejection(token, refusal) {
  if (isIdToken(token)) return refusal.status === 403 ? `${refusal.message}.` : "Your sign-in has expired.";
  return refusal.cause === "token_expired" ? "Your token has expired." : "Your token is no longer valid: it was changed or revoked.";
}

/** Reload the user's role. A user whose token is no longer valid becomes a guest. */
export async function loadRole() {
  await renewToken(false);
  const token = currentToken();
  const own = token && (await identifyToken(token));
  if (own?.refusal && token === currentToken()) await renewToken(true);
  const result = own && !own.refusal ? own : await identifyToken("");
  if (token !== currentToken()) return;
  batch(() => {
    tokenRejected.value = own?.refusal ? describeRejection(token, own.refusal) : "";
    if (result.refusal) signInError.value = result.refusal.message; // An authenticating proxy has added a token.
    if (JSON.stringify(result) !== JSON.stringify(me.peek())) me.value = result;
  });
}

/**
 * Sign in with a token. Throws ApiError if it is invalid, or if `requireAdmin` is set and it is not an
 * admin token.
 */
export async function signIn(token, name, { requireAdmin = false } = {}) {
  const result = /^[\x21-\x7e]+$/.test(token) && (await identifyToken(token));
  if (result.refusal && isIdToken(token)) throw result.refusal;
  if (!result || result.refusal) throw new ApiError(401, { detail: "This token is not valid for this pool." });
  if (requireAdmin && result.role !== ADMINISTRATOR) {
    throw new ApiError(403, { detail: "This token does not allow changes." });
  }
  sessionStorage.setItem(TOKEN_KEY, token);
  setName(name);
  batch(() => {
    tokenRejected.value = signInError.value = "";
    me.value = result;
  });
}

/** Discard the token and all loaded data by reloading the web UI from a reachable server. */
export function signOut() {
  const query = isIdToken(currentToken()) ? "?signed-out" : ""; // The next sign-in then asks for a password.
  sessionStorage.clear();
  if (baseUrl.peek() || query) location.replace(baseUrl.peek() + query + location.hash);
  else location.reload();
}
