// The time of the pool's servers. The clock of this machine may be wrong by hours.

/** A smaller difference is the time that an answer was under way. */
const NOTICED_MS = 5000;

let aheadMs = 0;

/** The server's time, in milliseconds since 1970. */
export const now = () => Date.now() - aheadMs;

/** The seconds since a moment that a server has named. */
export const age = (time) => (now() - Date.parse(time)) / 1000;

/** Set the clock by the `Date` header of an answer. */
export function setClock(date) {
  const off = Date.now() - Date.parse(date);
  if (!Number.isNaN(off)) aheadMs = Math.abs(off) > NOTICED_MS ? off : 0;
}

export const pause = (ms) => new Promise((done) => setTimeout(done, ms));
