// The denials of the last day, as far as the server keeps them.

import { ask, base, mayLook, me } from "./api.js";
import { age } from "./clock.js";
import { computed, effect, signal } from "./library.js";
import { looking } from "./state.js";
import { crowded, listen, live } from "./stream.js";
import { isToday } from "./words.js";

const HOUR_S = 3600;
const DAY_S = 24 * HOUR_S;
const MOST = 2000;
const ANEW_MS = 10_000;

/** The denials, the newest first; null until they are read. */
export const denials = signal(null);

const byFeature = (test) =>
  computed(() => Map.groupBy((denials.value ?? []).filter(test), (event) => event.feature));

export const deniedOfLate = byFeature(({ time }) => age(time) < HOUR_S);
export const deniedToday = byFeature(({ time }) => age(time) < HOUR_S || isToday(time));

/** For how many denials some events stand. */
export const times = (events = []) => events.reduce((sum, event) => sum + (event.times ?? 1), 0);

const known = new Map();

/** Take denials in, some of them for the second time, and forget old ones and what is too much. */
function take(events) {
  for (const event of events) known.set(event.id, event);
  for (const [id, { time }] of known) if (age(time) > DAY_S) known.delete(id);
  const newest = [...known.values()].sort((a, b) => b.time.localeCompare(a.time));
  for (const { id } of newest.splice(MOST)) known.delete(id);
  denials.value = newest;
}

const read = () =>
  ask("v1/denials").then(
    ({ events }) => take(events),
    () => {},
  );

/** Follow the denials until the page is closed. */
export function followDenials() {
  // A stream that begins anew has missed some, and another role sees other names.
  const begun = computed(() =>
    [me.value?.role, me.value?.sees_names, base.value, live.value].join(),
  );
  effect(() => void (begun.value && me.value && mayLook() && looking.value && read()));
  setInterval(() => {
    if (!mayLook() || !looking.value) return;
    if (crowded.value || !denials.value) read();
    else if (known.size) take([]);
  }, ANEW_MS);
  listen((events) => {
    const news = events.filter((event) => event.kind === "denied");
    if (news.length && denials.value) take(news);
  });
}
