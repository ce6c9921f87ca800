// Why a request is waiting. The labels must match those of the command line.

import { ordinal } from "./format.js";

const LABELS = new Map([
  ["seats", "not enough seats"],
  ["limit", "limit reached"],
  ["reservation", "seats reserved for others"],
  ["hours", "outside opening hours"],
  ["booking", "booking fully used"],
  ["version", "no seats for this version"],
]);
const NON_COMPETING_REASONS = ["limit", "hours", "booking"];

/** The reason why a request waits. */
export const waitReason = ({ reason }) => LABELS.get(reason || "seats") ?? reason;

/** Whether a request competes for seats. Other requests delay no one and get no wait estimate. */
export const competesForSeats = ({ reason }) => !NON_COMPETING_REASONS.includes(reason);

/** Return a suffix such as `, 2nd for a seat` if some requests ahead do not compete for seats. */
export const seatPositionSuffix = ({ place, ahead, reason }) =>
  competesForSeats({ reason }) && (ahead ?? place) < place - 1 ? `, ${ahead ? ordinal(ahead + 1) : "next"} for a seat` : "";

/** Format the queue position and reason of a `waiting` event. */
export const queuePositionText = (event) => (event.place ? `: ${ordinal(event.place)} in the queue (${waitReason(event)})` : "");

/** The number of a feature's requests that do not compete for its seats. */
export const countNonCompeting = ({ waiting_for: requests = {} }) =>
  NON_COMPETING_REASONS.reduce((sum, reason) => sum + (requests[reason] ?? 0), 0);

/** Whether a feature with waiting requests has no idle seats for other groups or versions. */
export const hasNoIdleSeats = ({ waiting_for: requests = {} }) => !requests.reservation && !requests.version;
