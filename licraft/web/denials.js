// The denials of the last 24 hours, to the extent that the server retains them.

import { apiRequest, baseUrl, canView, me } from "./api.js";
import { secondsSince } from "./clock.js";
import { isToday } from "./format.js";
import { computed, effect, signal } from "./library.js";
import { rowOf, tabVisible } from "./state.js";
import { live, streamLimitReached, subscribe } from "./stream.js";

const HOUR_S = 3600;
const DAY_S = 24 * HOUR_S;
const MAX_DENIALS = 2000;
const REFRESH_MS = 10_000;

/** The denial events, newest first, or null until they are loaded. */
export const denials = signal(null);

const byFeature = (test) =>
  computed(() => Map.groupBy((denials.value ?? []).filter(test), (event) => rowOf(event.feature)));

export const deniedLastHour = byFeature(({ time }) => secondsSince(time) < HOUR_S);
export const deniedToday = byFeature(({ time }) => secondsSince(time) < HOUR_S || isToday(time));

/** Count the denials in some events. One event may represent several repeated denials. */
export const countDenials = (events = []) => events.reduce((sum, event) => sum + (event.times ?? 1), 0);

const denialsById = new Map();

/** Merge new denial events, ignoring duplicates. Drop those older than a day or beyond the size limit. */
function mergeDenials(events) {
  for (const event of events) denialsById.set(event.id, event);
  for (const [id, { time }] of denialsById) if (secondsSince(time) > DAY_S) denialsById.delete(id);
  const newest = [...denialsById.values()].sort((a, b) => b.time.localeCompare(a.time));
  for (const { id } of newest.splice(MAX_DENIALS)) denialsById.delete(id);
  denials.value = newest;
}

const loadDenials = () =>
  apiRequest("v1/denials").then(
    ({ events }) => mergeDenials(events),
    () => {},
  );

/** Keep `denials` up to date until the tab is closed. */
export function watchDenials() {
  // Reload when the event stream reconnects (events may be missing) or the role changes (names may
  // differ).
  const begun = computed(() =>
    [me.value?.role, me.value?.sees_names, baseUrl.value, live.value].join(),
  );
  effect(() => void (begun.value && me.value && canView() && tabVisible.value && loadDenials()));
  setInterval(() => {
    if (!canView() || !tabVisible.value) return;
    if (streamLimitReached.value || !denials.value) loadDenials();
    else if (denialsById.size) mergeDenials([]);
  }, REFRESH_MS);
  subscribe((events) => {
    const update = events.filter((event) => event.kind === "denied");
    if (update.length && denials.value) mergeDenials(update);
  });
}
