// Which licenses end soon. Of a renewed one the end of its old code is no end.

import { ask, seesFiles } from "./api.js";
import { pause } from "./clock.js";
import { computed, effect, signal } from "./library.js";
import { features, pool } from "./state.js";

const SOON_DAYS = 60;
/** The pool warns of an end within so many days, unless another code follows it. */
const WARNED_DAYS = 30;
const DAY_MS = 86_400_000;
const RETRY_MS = 5000;

const unwarned = ({ status, expires_in_days: days }) =>
  status === "valid" && days > WARNED_DAYS && days < SOON_DAYS;

/** The codes of the license by feature, read only while the pool's own warning does not tell. */
const codes = signal(null);
const due = computed(
  () => seesFiles() && features.value.some(unwarned) && pool.value?.license.sequence,
);

async function read(sequence) {
  while (sequence && due.peek() === sequence) {
    const told = await ask("v1/license").catch(() => pause(RETRY_MS));
    if (!told || due.peek() !== sequence) continue;
    codes.value = Map.groupBy(told.codes, (code) => code.feature);
    return;
  }
}

effect(() => void read(due.value));

/** Whether the codes of a feature have fewer seats on the day after `last` than on that day. */
function fewerAfter(own, last) {
  const counted = own.filter(({ status }) => status === "valid" || status === "not_started");
  const seatsOn = (ms) =>
    counted
      .filter(({ starts, expires }) => !(Date.parse(starts) > ms || Date.parse(expires) < ms))
      .reduce((sum, code) => sum + code.count, 0);
  return seatsOn(Date.parse(last) + DAY_MS) < seatsOn(Date.parse(last));
}

export function endsSoon(seats) {
  if (unwarned(seats)) return fewerAfter(codes.value?.get(seats.feature) ?? [], seats.expires);
  const days = seats.expires_in_days;
  return seats.status === "valid" && days !== null && days <= WARNED_DAYS && Boolean(seats.warning);
}
