// What happens in the pool, live: `GET /v1/events`, read by `fetch`, since EventSource sends no
// token. A browser keeps few connections to one server: a page has one stream, and none while it is
// in the background.

import { base, headers, me, role } from "./api.js";
import { pause } from "./clock.js";
import { effect, signal } from "./library.js";
import { looking, silentSince, until } from "./state.js";

const KEPT = 200;
const FIRST = 50;
const EACH_MS = 250;
const RETRY_MS = 1000;
const MANY_PER_S = 100;
const CROWDED_MS = 10_000;

/** All kinds of events but those of checkouts, which can be thousands a second. */
const RARE =
  "waiting,denied,asked,revoked,expired,borrowed,moved,adopted,reclaimed,offline,leader,server,license,distribution,administration,trouble";

/** The latest events, the newest first. */
export const events = signal([]);
/** Whether events come in as they happen. */
export const live = signal(false);
/** Whether the server has as many readers of its events as it takes. */
export const crowded = signal(false);
/** Whether checkouts are left out, because there are too many. */
export const sparing = signal(false);

const listeners = new Set();

/** Have events told to `listener`, some at a time; returns how to end that. */
export function listen(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Whether more events happen than anybody can read; those of a while ago come in at once, too. */
function tooMany(told) {
  const span = Date.parse(told.at(-1).time) - Date.parse(told[0].time);
  return told.length > FIRST && (1000 * told.length) / Math.max(EACH_MS, span) > MANY_PER_S;
}

/** A stream ends when its server is silent: after a laptop's sleep it is dead without a word. */
const due = () => role.value && looking.value && !silentSince.value;

/** Follow the events until the page is closed, beginning after the last that was read. */
export async function follow() {
  const reader = { place: "" };
  let news = [];
  setInterval(() => {
    if (!news.length) return;
    const told = news;
    news = [];
    events.value = [...told.slice(-KEPT).reverse(), ...events.value].slice(0, KEPT);
    for (const listener of listeners) listener(told);
    if (tooMany(told)) sparing.value = true;
  }, EACH_MS);
  for (;;) {
    await until(due);
    const ending = new AbortController();
    const { value: spared } = sparing;
    const { value: server } = base;
    if (reader.as !== me.value) {
      // Another role sees other names.
      Object.assign(reader, { place: "", as: me.value });
      [events.value, news] = [[], []];
    }
    const stop = effect(() => {
      const same = sparing.value === spared && base.value === server && me.value === reader.as;
      if (!due() || !same) ending.abort();
    });
    const query = new URLSearchParams({ last: FIRST, ...(spared && { kind: RARE }) });
    try {
      for await (const event of read(query, reader, ending.signal)) {
        live.value = true;
        if (event) news.push(event);
      }
    } catch {
      // The server is gone, or the connection, or nobody looks any more.
    }
    stop();
    live.value = false;
    if (!ending.signal.aborted) await pause(crowded.value ? CROWDED_MS : RETRY_MS);
  }
}

/** The events after the place of `reader`, which moves on, and a null when the stream begins. */
async function* read(query, reader, signal) {
  const answer = await fetch(`${base.value}v1/events?${query}`, {
    headers: headers(reader.place && { "Last-Event-ID": reader.place }),
    cache: "no-store",
    signal,
  });
  crowded.value = answer.status === 429;
  if (!answer.ok) return;
  yield null;
  const parts = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await parts.read();
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    for (const line of lines) {
      if (line.startsWith("id: ")) reader.place = line.slice(4);
      if (line.startsWith("data: ")) yield JSON.parse(line.slice(6));
    }
  }
}
