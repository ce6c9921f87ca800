// Which features the list shows, and in which order.

import { view } from "./address.js";
import { deniedToday, times } from "./denials.js";
import { computed, effect, signal } from "./library.js";
import { sought } from "./search.js";
import { features, offline, unused, used, wanted } from "./state.js";

const SETTLED_MS = 10_000;
const SOON_DAYS = 60;

export const endsSoon = ({ status, expires_in_days: days }) =>
  status === "valid" && days !== null && days < SOON_DAYS;

const denied = (seats) => times(deniedToday.value.get(seats.feature));

/** The label and the test of each filter, by its name in the address. */
export const FILTERS = new Map([
  ["", ["All", () => true]],
  ["full", ["Full", (seats) => seats.deployed && !unused(seats)]],
  ["denied", ["Denied today", denied]],
  ["ends", ["Ends soon", (seats) => endsSoon(seats) || seats.status === "expired"]],
  ["expired", ["Expired", (seats) => seats.status === "expired"]],
  ["offline", ["Offline", offline]],
  ["unused", ["Unused", (seats) => !used(seats)]],
]);

const share = (seats) => (seats.deployed ? unused(seats) / seats.deployed : 2);
const days = (seats) => seats.expires_in_days ?? Number.MAX_SAFE_INTEGER;

/** The label and the comparison of each order. Equal features stand by their names. */
export const ORDERS = new Map([
  [
    "",
    [
      "Fullest first",
      (a, b) => wanted(b) - wanted(a) || share(a) - share(b) || unused(a) - unused(b),
    ],
  ],
  ["name", ["By name", () => 0]],
  ["used", ["Most in use first", (a, b) => used(b) - used(a)]],
  ["free", ["Most free first", (a, b) => unused(b) - unused(a)]],
  ["denied", ["Most denied first", (a, b) => denied(b) - denied(a)]],
  ["ends", ["Earliest end first", (a, b) => days(a) - days(b)]],
]);

const chosen = (all, name) => (all.get(name) ?? all.get(""))[1];
const byName = new Intl.Collator("en", { numeric: true }).compare;

/** The names of all features in their order, which rests while somebody is `reading` the list. */
export const order = signal([]);
export const reading = { pointed: false, opened: false };

const sort = computed(() => view.value.sort);
let last = { at: 0 };

effect(() => {
  const found = [...features.value];
  const known = new Set(order.peek());
  const same = found.length === known.size && found.every((seats) => known.has(seats.feature));
  const rests = reading.pointed || reading.opened || performance.now() - last.at < SETTLED_MS;
  if (sort.value === last.sort && same && rests) return;
  last = { at: performance.now(), sort: sort.value };
  const compare = chosen(ORDERS, sort.value);
  found.sort((a, b) => compare(a, b) || byName(a.feature, b.feature));
  order.value = found.map((seats) => seats.feature);
});

/** The names that pass the filter and the search, in their order. */
export const passing = computed(() => {
  const { words, field, is } = sought.value;
  const tests = [view.value.show, ...is].filter((name) => name && FILTERS.has(name));
  if (!words && !tests.length && (field || is.length)) return [];
  const named = order.value.filter((name) => name.toLowerCase().includes(words.toLowerCase()));
  if (!tests.length) return named;
  const passed = features.value.filter((seats) => tests.every((name) => chosen(FILTERS, name)(seats)));
  const names = new Set(passed.map((seats) => seats.feature));
  return named.filter((name) => names.has(name));
});
