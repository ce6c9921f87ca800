// What the page knows of the pool, and how it stays true.
// Everything is a signal: who reads one is drawn anew when it changes, and nobody else.

import { ask, findRole, heardWithin, mayLook } from "./api.js";
import { now, pause } from "./clock.js";
import { batch, computed, effect, signal } from "./library.js";
import { competes, heldBack } from "./wait-reasons.js";
import { seatsOf } from "./words.js";

const EACH_MS = 1000;
const SILENT_MS = 3000;
const SLEPT_MS = 10_000;
const ROLE_MS = 30_000;
const HISTORY_MS = 20_000;
/** A server needs a tenth of a second to look at 4,000 features: it is asked for them each 4 s. */
const EACH_PER_FEATURE_MS = 1;
const HISTORY_PER_FEATURE_MS = 60;
/** A longer queue is not read each second. */
const MOST_QUEUED = 200;
const HOUR_MS = 3_600_000;

export const pool = signal(null);
/** The names of all features. */
export const names = signal([]);
/** The use of features in the last hours, as `GET /v1/history` tells it. */
export const past = signal(null);
/** Since when the server is silent; 0 while it answers. */
export const silentSince = signal(0);
/** Whether the features were read at all: until then an empty list means nothing. */
export const featuresRead = signal(false);
const featuresOld = signal(0);
/** The time that the picture is of, if it is old; else 0. */
export const asOf = computed(
  () => silentSince.value || (featuresRead.value ? featuresOld.value : 0),
);

const byName = new Map();

/** Whether the page is in view: in the background it asks nothing. */
export const looking = signal(!document.hidden);
document.addEventListener("visibilitychange", () => (looking.value = !document.hidden));

/** Whether this machine has a network, as far as the browser knows. */
export const online = signal(navigator.onLine);
addEventListener("offline", () => (online.value = false));
// The server is not called silent before it had the time to answer.
addEventListener("online", () => setTimeout(() => (online.value = navigator.onLine), SILENT_MS));

/** The signal of one feature. */
export function feature(name) {
  if (!byName.has(name)) byName.set(name, signal(undefined));
  return byName.get(name);
}

export const features = computed(() => names.value.map((name) => feature(name).value));

/** Whether all servers count their waiting requests: those of earlier releases do not. */
const isCounted = (seats) => Number.isInteger(seats.pool_waiting);

/** Without counts, the seats that servers try to get. A program that asks anew is in them twice for a moment. */
const lacking = (seats) =>
  isCounted(seats)
    ? 0
    : Math.max(
        seats.waiting - heldBack(seats),
        seats.borrowing.open.reduce((sum, borrow) => sum + borrow.need, 0),
      );

/** The seats of each feature's queue, which has each program once; empty unless it is known whole. */
const queued = signal([]);
const inQueue = computed(() => new Map(queued.value));

/** The seats that requests compete for, in the whole pool. */
export const wanted = (seats) =>
  isCounted(seats) ? seats.wanted : lacking(seats) && (inQueue.value.get(seats.feature) ?? lacking(seats));

async function readQueue() {
  let told = { waiting: [], silent: [] };
  try {
    if (features.peek().some(lacking) && !tooMany()) told = await ask("v1/queue");
  } finally {
    const whole = told.waiting.length === told.total && !told.silent.length;
    const all = Map.groupBy(whole ? told.waiting.filter(competes) : [], (one) => one.feature);
    replace(queued, [...all].map(([name, some]) => [name, seatsOf(some)]));
  }
}

const tooMany = () => features.peek().reduce((sum, seats) => sum + lacking(seats), 0) > MOST_QUEUED;

/** The seats that are used offline. */
export const offline = (seats) => seats.commuters - seats.booked;

/** The seats that programs use, at servers and offline. */
export const used = (seats) => seats.in_use + offline(seats);

/** The seats that anybody could have now: neither in use, nor booked, nor reserved. */
export const unused = (seats) =>
  seats.status === "valid"
    ? Math.max(0, seats.deployed - seats.in_use - seats.commuters - seats.reserved)
    : 0;

/** Whether the server that answers may grant seats: without a majority it grants none. */
export const granting = computed(
  () => Boolean(pool.value?.leader) || pool.value?.state === "serving",
);

/** Follow the pool until the page is closed. */
export function begin() {
  keep(findRole, () => (mayLook() ? ROLE_MS : 2 * EACH_MS), { due: () => true });
  keep(readPool, () => EACH_MS, { old: silentSince });
  keep(refresh, () => Math.max(EACH_MS, EACH_PER_FEATURE_MS * names.value.length), {
    old: featuresOld,
  });
  keep(readQueue, () => EACH_MS);
  keep(readPast, () => Math.max(HISTORY_MS, HISTORY_PER_FEATURE_MS * names.value.length), {
    due: () => mayLook() && featuresRead.value,
  });
}

/** Read the pool. While other answers come in, the line is slow and the server is not silent. */
export async function readPool() {
  try {
    replace(pool, await ask("v1/pool", { patience: SILENT_MS }));
  } catch (fault) {
    if (fault.name !== "TimeoutError" || !heardWithin(SILENT_MS)) throw fault;
  }
}

let hours = 2;

/** Read the last eight hours, or in shorter steps the last two if the server knows no more. */
async function readPast() {
  const told = await ask(`v1/history?hours=${hours}`);
  const right = Date.parse(told.end) - Date.parse(told.begin) > 2 * HOUR_MS ? 8 : 2;
  past.value = { ...told, features: new Map(Object.entries(told.features)) };
  if (right === hours) return;
  hours = right;
  await readPast();
}

let cursor = "";
let reading = Promise.resolve();

/** Read the features that have changed. One reading follows the other, each from the last one's end. */
export const refresh = () => (reading = reading.then(readChanges, readChanges));

async function readChanges() {
  const told = await ask(`v1/feature-changes?${new URLSearchParams(cursor && { since: cursor })}`);
  const all = new Set(told.whole ? [] : names.peek());
  for (const name of told.gone) all.delete(name);
  batch(() => {
    for (const seats of told.features) {
      all.add(seats.feature);
      replace(feature(seats.feature), { ...seats, index: 0 });
    }
    replace(names, [...all]);
    featuresRead.value = true;
  });
  cursor = told.cursor;
}

/** Set a signal, unless it says the same already. */
function replace(target, value) {
  if (JSON.stringify(target.peek()) !== JSON.stringify(value)) target.value = value;
}

/**
 * Read something again and again while it is `due` and somebody looks. After a failure, or a time in
 * the background or in sleep, the signal `old` has the time of the last answer; else it has 0.
 */
async function keep(read, rest, { due = mayLook, old = signal(0) } = {}) {
  let readAt = 0;
  for (;;) {
    if (readAt && !due()) old.value = readAt;
    await until(() => due() && looking.value);
    if (readAt && now() - readAt > rest() + SLEPT_MS) old.value = readAt;
    try {
      await read();
      readAt = now();
      old.value = 0;
      await pause(rest());
    } catch (fault) {
      // A server that asks for a token is not silent.
      if (readAt || fault.status !== 401) old.value = readAt ||= now();
      await pause(EACH_MS);
    }
  }
}

/** Wait until something that signals tell is true. */
export function until(true_) {
  return new Promise((done) => {
    const stop = effect(() => {
      if (!true_()) return;
      queueMicrotask(() => {
        stop();
        done();
      });
    });
  });
}
