// Live events from `GET /v1/events`. The stream is read with `fetch` because EventSource cannot send a
// token. Browsers limit the connections per server, so a tab opens one stream, and closes it while
// hidden.

import { baseUrl, headers, me, role } from "./api.js";
import { sleep } from "./clock.js";
import { effect, signal } from "./library.js";
import { tabVisible, unreachableSince, waitUntil } from "./state.js";

const MAX_EVENTS = 200;
const INITIAL_EVENTS = 50;
const BATCH_MS = 250;
const RETRY_MS = 1000;
const MAX_EVENTS_PER_S = 100;
const FULL_RETRY_MS = 10_000;

/** All event kinds except those for ordinary checkouts, which can occur thousands of times per second. */
const RARE =
  "waiting,denied,asked,revoked,expired,borrowed,moved,adopted,reclaimed,offline,leader,server,license,distribution,administration,trouble";

/** The latest events, newest first. */
export const events = signal([]);
/** Whether the event stream is connected. */
export const live = signal(false);
/** Whether the server has reached its limit of event stream subscribers. */
export const streamLimitReached = signal(false);
/** Whether checkout events are omitted because there are too many. */
export const checkoutsHidden = signal(false);

const listeners = new Set();

/** Call `listener` with each batch of events. Returns a function that unsubscribes. */
export function subscribe(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/**
 * Whether events occur faster than anyone can read. Uses their timestamps, since a backlog arrives at
 * once.
 */
function isTooFast(batch) {
  const span = Date.parse(batch.at(-1).time) - Date.parse(batch[0].time);
  return batch.length > INITIAL_EVENTS && (1000 * batch.length) / Math.max(BATCH_MS, span) > MAX_EVENTS_PER_S;
}

/**
 * The stream is closed while the server is unreachable: after a laptop sleeps, it can die without an
 * error.
 */
const shouldStream = () => role.value && tabVisible.value && !unreachableSince.value;

/** Stream events until the tab is closed. After a reconnect, resume from the last event received. */
export async function streamEvents() {
  const reader = { lastEventId: "" };
  let pending = [];
  setInterval(() => {
    if (!pending.length) return;
    const batch = pending;
    pending = [];
    events.value = [...batch.slice(-MAX_EVENTS).reverse(), ...events.value].slice(0, MAX_EVENTS);
    for (const listener of listeners) listener(batch);
    if (isTooFast(batch)) checkoutsHidden.value = true;
  }, BATCH_MS);
  for (;;) {
    await waitUntil(shouldStream);
    const controller = new AbortController();
    const { value: hidden } = checkoutsHidden;
    const { value: server } = baseUrl;
    if (reader.as !== me.value) {
      // Start over, because a different role may see different names.
      Object.assign(reader, { lastEventId: "", as: me.value });
      [events.value, pending] = [[], []];
    }
    const stop = effect(() => {
      const same = checkoutsHidden.value === hidden && baseUrl.value === server && me.value === reader.as;
      if (!shouldStream() || !same) controller.abort();
    });
    const query = new URLSearchParams({ last: INITIAL_EVENTS, ...(hidden && { kind: RARE }) });
    try {
      for await (const event of readEvents(query, reader, controller.signal)) {
        live.value = true;
        if (event) pending.push(event);
      }
    } catch {
      // The server or the connection has failed, or the tab is hidden.
    }
    stop();
    live.value = false;
    if (!controller.signal.aborted) await sleep(streamLimitReached.value ? FULL_RETRY_MS : RETRY_MS);
  }
}

/** Yield null once connected, and then each event after `reader.lastEventId`, which is kept up to date. */
async function* readEvents(query, reader, signal) {
  const response = await fetch(`${baseUrl.value}v1/events?${query}`, {
    headers: headers(reader.lastEventId && { "Last-Event-ID": reader.lastEventId }),
    cache: "no-store",
    signal,
  });
  streamLimitReached.value = response.status === 429;
  if (response.status === 400) [reader.lastEventId, checkoutsHidden.value] = ["", false]; // Repeating it would not help.
  if (!response.ok) return;
  yield null;
  const parts = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await parts.read();
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    for (const line of lines) {
      if (line.startsWith("id: ")) reader.lastEventId = line.slice(4);
      if (line.startsWith("data: ")) yield JSON.parse(line.slice(6));
    }
  }
}
