// Reads and words a feature's `counts`. The server counts the seats, so that all views agree.

import { formatCount } from "./format.js";

/** Format a number in a feature's own unit: `3 seats`, or with an adjective `8 more units`. */
export const formatAmount = ({ counts }, number, adjective = "") => formatCount(number, `${adjective} ${counts.unit}`.trim());

export const usedSeats = ({ counts }) => counts.in_use;

/** The seats in service, or Infinity. At a site, this includes those that the parent could still lease to it. */
export const capacity = ({ counts, obtainable = 0 }) => (counts.total ?? Infinity) + obtainable;

/** The part of `capacity` that anyone can get now. */
export const freeSeats = ({ counts, status, obtainable = 0 }) => (status === "valid" ? (counts.available ?? Infinity) + obtainable : 0);

export const hasNoFreePlace = ({ counts }) => counts.places !== null && counts.places_assigned >= counts.places;

/** Whether a new user would be denied for lack of seats, units or named-user places. */
export const isFull = (seats) => hasNoFreePlace(seats) || (seats.counts.is_full && !seats.obtainable);

/** What limits a feature now: `free` of `total`, counted in `unit`. Null if nothing does. */
export function limitOf(seats) {
  const { kind, unit, places, places_assigned: assigned } = seats.counts;
  if (kind === "places" || hasNoFreePlace(seats)) return { free: Math.max(0, places - assigned), total: places, unit: "place" };
  return seats.counts.total === null ? null : { free: freeSeats(seats), total: capacity(seats), unit };
}
