// Filtering and sorting of the feature list.

import { countDenials, deniedToday } from "./denials.js";
import { computed, effect, signal } from "./library.js";
import { view } from "./router.js";
import { currentSearch } from "./search.js";
import { isFull, limitOf, usedSeats } from "./seat-counts.js";
import { features, featuresPayingFor, productNames, seatsShort } from "./state.js";

const RESORT_INTERVAL_MS = 10_000;
const SOON_DAYS = 60;

export const expiresSoon = ({ status, expires_in_days: days }) =>
  status === "valid" && days !== null && days < SOON_DAYS;

const denialsToday = (seats) => countDenials(deniedToday.value.get(seats.feature));

/** The label and predicate of each filter, keyed by its name in the URL. */
export const FILTERS = new Map([
  ["", ["All", () => true]],
  ["full", ["Full", isFull]],
  ["denied", ["Denied today", denialsToday]],
  ["ends", ["Expiring soon", (seats) => expiresSoon(seats) || seats.status === "expired"]],
  ["expired", ["Expired", (seats) => seats.status === "expired"]],
  ["offline", ["Offline", (seats) => seats.counts.offline]],
  ["unused", ["Unused", (seats) => !usedSeats(seats)]],
]);

const freeCount = (seats) => limitOf(seats)?.free ?? Number.MAX_SAFE_INTEGER;

function freeFraction(seats) {
  const { free, total } = limitOf(seats) ?? { free: 1, total: 1 };
  return total ? free / total : 2;
}

const daysLeft = (seats) => seats.expires_in_days ?? Number.MAX_SAFE_INTEGER;

/** The label and comparator of each sort order. Ties are sorted by name. */
export const ORDERS = new Map([
  [
    "",
    [
      "Fullest first",
      (a, b) => seatsShort(b) - seatsShort(a) || freeFraction(a) - freeFraction(b) || freeCount(a) - freeCount(b),
    ],
  ],
  ["name", ["By name", () => 0]],
  ["used", ["Most in use first", (a, b) => usedSeats(b) - usedSeats(a)]],
  ["free", ["Most free first", (a, b) => freeCount(b) - freeCount(a)]],
  ["denied", ["Most denied first", (a, b) => denialsToday(b) - denialsToday(a)]],
  ["ends", ["Earliest expiration first", (a, b) => daysLeft(a) - daysLeft(b)]],
]);

const lookUp = (all, name) => (all.get(name) ?? all.get(""))[1];
export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** All feature names in display order. The order is frozen while the user is interacting with the list. */
export const sortedFeatures = signal([]);
export const interaction = { pointed: false, opened: false };

const sort = computed(() => view.value.sort);
let last = { at: 0 };

effect(() => {
  const result = [...features.value];
  const known = new Set(sortedFeatures.peek());
  const same = result.length === known.size && result.every((seats) => known.has(seats.feature));
  const frozen = interaction.pointed || interaction.opened || performance.now() - last.at < RESORT_INTERVAL_MS;
  if (sort.value === last.sort && same && frozen) return;
  last = { at: performance.now(), sort: sort.value };
  const compare = lookUp(ORDERS, sort.value);
  result.sort((a, b) => compare(a, b) || byName(a.feature, b.feature));
  sortedFeatures.value = result.map((seats) => seats.feature);
});

/** The names of the features that match the filter and the search, or pay for a product that does, in display order. */
export const matchingFeatures = computed(() => {
  const { words, filter, is } = currentSearch.value;
  const tests = [view.value.show, ...is].filter((name) => name && FILTERS.has(name));
  if (!words && !tests.length && (filter || is.length)) return [];
  const matches = (name) => name.toLowerCase().includes(words.toLowerCase());
  const paying = new Set(productNames.value.filter(matches).flatMap(featuresPayingFor));
  const named = sortedFeatures.value.filter((name) => matches(name) || paying.has(name));
  if (!tests.length) return named;
  const passed = features.value.filter((seats) => tests.every((name) => lookUp(FILTERS, name)(seats)));
  const names = new Set(passed.map((seats) => seats.feature));
  return named.filter((name) => names.has(name));
});
