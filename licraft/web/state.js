// The pool's state as the web UI knows it, and the polling that keeps it current. All state is held in
// signals, so a change renders only the components that read it.

import { apiRequest, canView, loadRole, pinServer, receivedDataWithin } from "./api.js";
import { now, sleep } from "./clock.js";
import { batch, computed, effect, signal } from "./library.js";

const POLL_MS = 1000;
/** A server shares the status for 0.2 s and the features for 1 s, so both are at most 2 s old. */
const CALM_STATUS_POLL_MS = 1800;
const UNREACHABLE_AFTER_MS = 3000;
const SLEEP_GAP_MS = 10_000;
const ROLE_MS = 30_000;
/** A server adds a sample to its history once a minute. */
const HISTORY_MS = 60_000;
/** Polling slows down with the number of features: 4,000 take a server 0.1 s, and are polled every 4 s. */
const POLL_PER_FEATURE_MS = 1;
const HISTORY_PER_FEATURE_MS = 60;
const HOUR_MS = 3_600_000;

export const pool = signal(null);
/** The names of all features. */
export const featureNames = signal([]);
/** Feature usage over the last few hours, from `GET /v1/history`. */
export const usageHistory = signal(null);
/** The time since which the server has not responded, or 0 while it responds. */
export const unreachableSince = signal(0);
/** Whether the features have been loaded. Until then, an empty list does not mean that there are none. */
export const featuresLoaded = signal(false);
const featuresStaleSince = signal(0);
/** The time of the last successful update if the data is stale, otherwise 0. */
export const staleSince = computed(
  () => unreachableSince.value || (featuresLoaded.value ? featuresStaleSince.value : 0),
);

const byName = new Map();

/** Whether the tab is visible. A background tab sends no requests. */
export const tabVisible = signal(!document.hidden);
document.addEventListener("visibilitychange", () => (tabVisible.value = !document.hidden));

/** Whether the browser reports a network connection. */
export const online = signal(navigator.onLine);
addEventListener("offline", () => (online.value = false));
// Give the server time to respond before reporting it as unreachable.
addEventListener("online", () => setTimeout(() => (online.value = navigator.onLine), UNREACHABLE_AFTER_MS));

/** Return the signal that holds one feature's state. */
export function feature(name) {
  if (!byName.has(name)) byName.set(name, signal(undefined));
  return byName.get(name);
}

export const features = computed(() => featureNames.value.map((name) => feature(name).value));

/** What the named feature is counted in: "seat" or "unit". */
export const unitOf = (name) => byName.get(name)?.peek()?.counts.unit ?? "seat";

/** Each product's name with the names of the features that pay for it, in the order of preference. */
const payingFeatures = signal([]);
const payingByProduct = computed(() => new Map(payingFeatures.value));
export const productNames = computed(() => [...payingByProduct.value.keys()]);
const listedFeatures = computed(() => new Set(featureNames.value));

/** The names of the features that pay for a product. Empty for any other name. */
export const featuresPayingFor = (name) => payingByProduct.value.get(name) ?? [];

/** The prices of a product, in the order of preference. */
export const pricesOf = (name) =>
  featuresPayingFor(name).flatMap((paidWith) => feature(paidWith).value.products.filter((product) => product.name === name));

/** The row of the feature list that shows a name. A product without seats of its own has no row. */
export const rowOf = (name) => (listedFeatures.value.has(name) ? name : (featuresPayingFor(name)[0] ?? name));

function indexProducts() {
  const all = featureNames.peek().flatMap((name) => feature(name).peek().products ?? []);
  const byProduct = Map.groupBy(all.toSorted((a, b) => a.order - b.order), (product) => product.name);
  setIfChanged(payingFeatures, [...byProduct].map(([name, prices]) => [name, prices.map((price) => price.paid_with)]));
}

/** The number of seats that waiting requests compete for, across the pool. */
export const seatsShort = (seats) => seats.wanted;

/** Whether this pool is a site whose lease of a feature has ended. */
export const hasLeaseEnded = (seats) => "leasable" in seats && seats.status === "expired";

/** Whether the pool is a single server without sites or a parent, so that seats never move. */
export const hasOneServer = computed(() => pool.value?.servers.length === 1 && !pool.value.site && !pool.value.sites);

/** Whether the connected server can grant seats, which requires a quorum. */
export const canGrant = computed(
  () => Boolean(pool.value?.leader) || pool.value?.state === "serving",
);

const isCalm = () => pool.value?.state === "serving" && pool.value.servers.every(({ state, heard }) => state === "up" && heard !== false);

/** Start polling the pool's state, until the tab is closed. */
export function startPolling() {
  poll(loadRole, () => (canView() ? ROLE_MS : 2 * POLL_MS), { due: () => true });
  poll(loadPool, () => (isCalm() ? CALM_STATUS_POLL_MS : POLL_MS), { old: unreachableSince });
  poll(refreshFeatures, () => Math.max(POLL_MS, POLL_PER_FEATURE_MS * featureNames.value.length), {
    old: featuresStaleSince,
  });
  poll(loadHistory, () => Math.max(HISTORY_MS, HISTORY_PER_FEATURE_MS * featureNames.value.length), {
    due: () => canView() && featuresLoaded.value,
  });
}

/** Load the pool's status. A timeout is ignored while other responses arrive: the link is merely slow. */
export async function loadPool() {
  try {
    setIfChanged(pool, await apiRequest("v1/pool", { timeoutMs: UNREACHABLE_AFTER_MS }));
    pinServer(pool.peek());
  } catch (error) {
    if (error.name !== "TimeoutError" || !receivedDataWithin(UNREACHABLE_AFTER_MS)) throw error;
  }
}

let hours = 2;

/** Load the last eight hours of usage, or the last two at a finer resolution if the server has no more. */
async function loadHistory() {
  const response = await apiRequest(`v1/history?hours=${hours}`);
  const right = Date.parse(response.end) - Date.parse(response.begin) > 2 * HOUR_MS ? 8 : 2;
  usageHistory.value = { ...response, features: new Map(Object.entries(response.features)) };
  if (right === hours) return;
  hours = right;
  await loadHistory();
}

let cursor = "";
let pendingRefresh = Promise.resolve();

/** Load the features that have changed. Calls run one at a time, each from the previous call's cursor. */
export const refreshFeatures = () => (pendingRefresh = pendingRefresh.then(loadFeatureChanges, loadFeatureChanges));

async function loadFeatureChanges() {
  const response = await apiRequest(`v1/feature-changes?${new URLSearchParams(cursor && { since: cursor })}`);
  const all = new Set(response.whole ? [] : featureNames.peek());
  for (const name of response.gone) all.delete(name);
  batch(() => {
    for (const seats of response.features) {
      all.add(seats.feature);
      setIfChanged(feature(seats.feature), { ...seats, index: 0 });
    }
    setIfChanged(featureNames, [...all]);
    indexProducts();
    featuresLoaded.value = true;
  });
  cursor = response.cursor;
}

/** Set a signal only if the new value differs in content. */
function setIfChanged(target, value) {
  if (JSON.stringify(target.peek()) !== JSON.stringify(value)) target.value = value;
}

/**
 * Call `read` repeatedly while `due()` is true and the tab is visible. After a failure, or after the tab
 * was hidden or asleep, the signal `old` holds the time of the last response. Otherwise it holds 0.
 */
async function poll(read, interval, { due = canView, old = signal(0) } = {}) {
  let readAt = 0;
  for (;;) {
    if (readAt && !due()) old.value = readAt;
    await waitUntil(() => due() && tabVisible.value);
    if (readAt && now() - readAt > interval() + SLEEP_GAP_MS) old.value = readAt;
    try {
      await read();
      readAt = now();
      old.value = 0;
      await sleep(interval());
    } catch (error) {
      // A 401 response shows that the server is reachable.
      if (readAt || error.status !== 401) old.value = readAt ||= now();
      await sleep(POLL_MS);
    }
  }
}

/** Wait until `condition`, a function that reads signals, returns true. */
export function waitUntil(condition) {
  return new Promise((resolve) => {
    const stop = effect(() => {
      if (!condition()) return;
      queueMicrotask(() => {
        stop();
        resolve();
      });
    });
  });
}
