// When is a seat free? A guess from the pace of the queue, the times that seats are held, and known ends.

import { age } from "./clock.js";
import { silence, useHolders } from "./holders.js";
import { useBookings, useOffline } from "./kept.js";
import { useMemo } from "./library.js";
import { feature, pool, unused } from "./state.js";
import { competes } from "./wait-reasons.js";
import { span } from "./words.js";

/** Fewer checkouts that lasted longer than a present one say nothing of its end. */
const LEAST = 3;
/** A wait is unusual if it is this much longer than twice the usual one. */
const SLACK_S = 60;

/** Each end is so many `seats`, which come back in `seconds`; the first stand first. */
const inOrder = (ends) => ends.toSorted((a, b) => a.seconds - b.seconds);

/** The end by which so many seats are back, more likely than not. */
function enough(ends, seats) {
  let back = 0;
  return ends.find((end) => (back += end.seats) >= seats - 0.5);
}

/** The ends that are due unless somebody acts, and those together with the likely ends of the others. */
function endsOf(name, held, holders, offline, bookings) {
  const end = (seats, seconds, unless) => ({ seats, seconds: Math.max(0, seconds), unless });
  const [due, likely] = [[], []];
  for (const one of offline?.seats ?? []) {
    if (one.feature !== name || one.written_off) continue;
    due.push(end(one.count, -age(one.until), "offline seats are renewed"));
  }
  for (const { state, features, until } of bookings?.bookings ?? []) {
    const part = state === "booked" && features.find((one) => one.name === name);
    if (part) due.push(end(part.count - part.used, -age(until), "a booking is extended"));
  }
  for (const one of holders?.authorizations ?? []) {
    const silent = silence(one, holders.as_of);
    const since = age(one.granted_at);
    const longer = held.filter((seconds) => seconds > since);
    if (silent) due.push(end(one.count, pool.peek().ttl - silent, "a silent program is heard again"));
    else if (longer.length >= LEAST)
      likely.push(...longer.map((seconds) => end(one.count / longer.length, seconds - since)));
  }
  return { due: inOrder(due), all: likely.length ? inOrder([...due, ...likely]) : [] };
}

/**
 * A function that guesses when so many seats of a feature are there for its `queue`: it returns the
 * time in `brief`, and a `note` on its ground. Without `brief` there is no guess, and the note says so.
 */
export function useGuess(name, queue) {
  const known = [useHolders(name, ""), useOffline(), useBookings()].map((asked) => asked.found);
  const { pace, held = [] } = queue;
  const { due, all } = useMemo(() => endsOf(name, held, ...known), [name, queue, ...known]);
  const guess = (seconds, why) => ({
    seconds,
    brief: `Perhaps served in ${about(seconds)}`,
    note: `That is a guess ${why}.`,
  });
  return (wanted) => {
    const seats = feature(name).value;
    // Free seats wait for the first of the queue if it wants more than these.
    const lacking = Math.max(1, wanted - (seats ? unused(seats) : 0));
    const [sure, likely] = [enough(due, lacking), enough(all, lacking)];
    const found = pace
      ? guess(pace * lacking, `by the queue's pace of late, a seat each ${span(Math.max(1, pace))}`)
      : likely && guess(likely.seconds, "by how long seats were held of late");
    if (sure && !(found?.seconds < sure.seconds)) {
      const note = `That is so unless ${sure.unless}, and others may come back sooner.`;
      return { brief: `Enough seats are due in ${about(sure.seconds)}`, note };
    }
    return found ?? { note: usually(queue, name) };
  };
}

const about = (seconds) => (seconds < 60 ? "less than a minute" : `about ${span(seconds)}`);

/** How long others have waited for a feature, unless the queue belies that. */
function usually({ usual, waiting }, name) {
  if (!Object.hasOwn(usual, name)) return "Too few seats came back of late for a guess.";
  return waiting.some((one) => competes(one) && age(one.since) > 2 * usual[name] + SLACK_S)
    ? `The queue is slower than the usual ${span(usual[name])}, and too few seats came back for a guess.`
    : `Others have waited ${span(usual[name])} of late.`;
}
