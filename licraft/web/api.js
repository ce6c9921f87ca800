// Asks a server of the pool, by the public HTTP API.
// The access token is kept in this tab's session storage, and goes nowhere but into a header.

import { setClock } from "./clock.js";
import { batch, computed, signal } from "./library.js";

const TOKEN = "licraft-token";
const NAME = "licraft-name";
const PATIENCE_MS = 8000;

export const GUEST = "guest";
export const READER = "reads";
export const ADMINISTRATOR = "administers";

/** The address of the server that is asked, with a slash; "" for the one that the page came from. */
export const base = signal("");
/** The answer to `GET /v1/me`; null until there is one. */
export const me = signal(null);
/** Whether the pool no longer takes the token of this tab. */
export const tokenLost = signal(false);

/** The role in the pool: "" if a token is needed, undefined until it is known. */
export const role = computed(() => (me.value ? (me.value.sees ? me.value.role : "") : undefined));
export const mayLook = () => role.value !== "";
export const mayChange = () => role.value === ADMINISTRATOR;
/** Whether the audit log, the notices and the usage may be read. */
export const mayAudit = () => mayChange() || role.value === READER;
export const seesNames = () => Boolean(me.value?.sees_names);
/** Whether the license and the policy may be read. */
export const seesFiles = () => Boolean(role.value) && role.value !== GUEST;

export const signedIn = () => Boolean(sessionStorage.getItem(TOKEN));
export const myName = () => me.value?.name || sessionStorage.getItem(NAME) || "";
export const setName = (name) => sessionStorage.setItem(NAME, name);

/** An answer that is no success, with the text that the server wrote for people. */
export class Refused extends Error {
  constructor(status, problem) {
    super(problem.detail || problem.title || `the server answered ${status}`);
    this.status = status;
    this.code = problem.code || "";
    this.field = problem.field || "";
  }
}

const bearer = (token) => (token ? { Authorization: `Bearer ${token}` } : {});

export function headers(more = {}) {
  const name = sessionStorage.getItem(NAME);
  return {
    ...more,
    ...bearer(!tokenLost.peek() && sessionStorage.getItem(TOKEN)),
    ...(name && { "Licraft-User": encodeURIComponent(name) }),
  };
}

let heardAt = 0;

/** Whether any bytes of any answer have come in the last milliseconds. */
export const heardWithin = (ms) => Date.now() - heardAt < ms;

/** One request. It is given up when no bytes have come for `patience` milliseconds. */
async function request(path, { patience = PATIENCE_MS, ...options }) {
  const ending = new AbortController();
  let due;
  const wait = () => {
    clearTimeout(due);
    due = setTimeout(() => ending.abort(new DOMException("timed out", "TimeoutError")), patience);
  };
  wait();
  try {
    const url = base.peek() + path;
    const answer = await fetch(url, { ...options, cache: "no-store", signal: ending.signal });
    setClock(answer.headers.get("Date"));
    const parts = answer.body?.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (let part; parts && !(part = await parts.read()).done; wait()) {
      heardAt = Date.now();
      text += part.value;
    }
    const found = /json/.test(answer.headers.get("Content-Type")) && text ? JSON.parse(text) : null;
    if (answer.ok) return found;
    throw new Refused(answer.status, found ?? {});
  } finally {
    clearTimeout(due);
  }
}

/** The body of an answer; raises Refused, or another error if no server answers. */
export async function ask(path, { body, ...options } = {}) {
  const sent = typeof body === "object" ? JSON.stringify(body) : body;
  try {
    return await request(path, { ...options, body: sent, headers: headers() });
  } catch (fault) {
    if (fault.status === 401) {
      fault.message = "this needs a valid token: sign in"; // The server's words are for programs.
      await findRole().catch(() => {});
    }
    throw fault;
  }
}

/** The pool's answer on a token; null if it does not take it. */
function owner(token) {
  return request("v1/me", { headers: bearer(token) }).catch((fault) => {
    if (fault.status !== 401) throw fault;
    return null;
  });
}

/** Find out what this tab may do. With a token that is no longer valid it is a guest. */
export async function findRole() {
  const token = sessionStorage.getItem(TOKEN);
  const known = token && (await owner(token));
  const found = known || (await owner(""));
  if (token !== sessionStorage.getItem(TOKEN)) return;
  batch(() => {
    tokenLost.value = Boolean(token) && !known;
    if (JSON.stringify(found) !== JSON.stringify(me.peek())) me.value = found;
  });
}

/** Use a token from now on; raises Refused if it does not allow to look, or to change. */
export async function signIn(token, name, { toChange = false } = {}) {
  const found = /^[\x21-\x7e]+$/.test(token) && (await owner(token));
  if (!found) throw new Refused(401, { detail: "This token is not one of this pool's." });
  if (toChange && found.role !== ADMINISTRATOR) {
    throw new Refused(403, { detail: "This token may look, and not change." });
  }
  sessionStorage.setItem(TOKEN, token);
  setName(name);
  batch(() => {
    tokenLost.value = false;
    me.value = found;
  });
}

/** Forget the token, and all that it has shown. The new page comes from a server that answers. */
export function signOut() {
  sessionStorage.clear();
  if (base.peek()) location.replace(base.peek() + location.hash);
  else location.reload();
}
