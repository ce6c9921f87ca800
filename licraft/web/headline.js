// The pool's status in words: a headline with the most serious problem, and a line of statistics.

import { role } from "./api.js";
import { originalServer } from "./failover.js";
import { formatCount, formatList, formatNumber, formatTime } from "./format.js";
import {
  canGrant,
  capacity,
  features,
  featuresLoaded,
  freeSeats,
  hasLeaseEnded,
  hasNoneFree,
  idleAtSites,
  online,
  pool,
  seatsShort,
  staleSince,
  unreachableSince,
  usedSeats,
} from "./state.js";
import { countNonCompeting, isFull } from "./wait-reasons.js";

const isVoter = (server) => !["joining", "removing"].includes(server.state);
const isUp = (server) => server.state !== "down";

/** Whether a server is reachable: according to the leader, or without one, to the connected server. */
export const isReachable = (server) =>
  pool.value.leader ? isUp(server) : (server.heard ?? server.name === pool.value.server);

/** Build a sentence such as `cad is full.` or `cad and sim are full.` */
const statement = (names, item, many) => `${formatList(names)} ${names.length > 1 ? many : item}.`;

const isHealthy = (server) => isUp(server) && server.healthy !== false;

/** How many more servers can fail before the pool loses quorum or has only witnesses left. */
function failureTolerance(servers) {
  const healthy = servers.filter(isHealthy);
  const quorum = Math.floor(servers.length / 2) + 1;
  return Math.min(healthy.length - quorum, healthy.filter((server) => !server.witness).length - 1);
}

/** Whether the pool still has a quorum if the named server stops. */
export function keepsQuorumWithout(name) {
  const servers = pool.value.servers.filter(isVoter);
  return 2 * servers.filter((item) => item.name !== name && isReachable(item)).length > servers.length;
}

/** Return the headline in two parts: `bad` states the problem, if any, and `rest` is the remaining text. */
export function headline() {
  const { server, leader, license, concerns = [] } = pool.value;
  if (staleSince.value || role.value === "") {
    const rest = `Showing data from ${formatTime(staleSince.value || undefined, { seconds: true })}.`;
    if (role.value === "") return { bad: "A valid token is required.", rest };
    if (!online.value) return { bad: "This device is offline.", rest };
    return { bad: unreachableSince.value ? `${server} is not responding.` : "Could not load the seat counts.", rest };
  }
  if (!canGrant.value) {
    return { bad: "No quorum: checkouts are failing.", rest: `${server} cannot reach a majority of the servers.` };
  }
  if (!leader) {
    if (2 * pool.value.servers.filter(isReachable).length > pool.value.servers.filter(isVoter).length) {
      return { bad: "", rest: "The servers are electing a leader. Checkouts still work." };
    }
    return { bad: "The pool has no leader.", rest: `${server} cannot reach a majority and will soon stop granting seats.` };
  }
  if (concerns.some(({ code }) => code === "restore_pending")) {
    return { bad: "A backup is being restored.", rest: "No seats are granted until the restore finishes." };
  }
  const parent = parentHeadline();
  if (parent) return parent;
  if (!license.sequence) {
    return { bad: "No license is installed.", rest: "All checkouts are denied." };
  }
  const servers = pool.value.servers.filter(isVoter);
  const seats = featureHeadline();
  const down = servers.filter((item) => !isUp(item)).map((item) => item.name);
  if (!down.length) return seats;
  const bad = statement(down, "is down", "are down");
  if (failureTolerance(servers) <= 0) return { bad: `${bad} The pool cannot tolerate another failure.`, rest: seats.bad };
  if (seats.waited) return { bad: `${seats.bad} ${bad}`, rest: seats.rest };
  const granting = servers.filter((item) => isUp(item) && !item.witness);
  return { bad, rest: `The other ${granting.length} servers are still granting seats.` };
}

/** At a site, the headline for a problem with its parent pool or its lease, if there is one. */
function parentHeadline() {
  const { parent, license, concerns = [] } = pool.value;
  if (!parent) return null;
  const has = (code) => concerns.some((alert) => alert.code === code);
  if (!license.sequence) return { bad: `Waiting for the parent pool ${parent}.`, rest: "No seats are granted until it answers." };
  const ended = features.value.filter(hasLeaseEnded);
  if (ended.length) {
    const which = ended.length < features.value.length ? ` of ${formatList(ended.map((seats) => seats.feature))}` : "";
    return { bad: `The lease${which} has ended.`, rest: `Checkouts are denied until the parent pool ${parent} renews it.` };
  }
  if (has("lease_clock_unknown")) return { bad: "The age of the lease is unknown.", rest: `Checkouts may fail until the parent pool ${parent} answers.` };
  const rest = "This site runs on its own until its lease ends.";
  if (has("parent_refused")) return { bad: `The parent pool ${parent} refuses this site.`, rest };
  return has("parent_no_contact") ? { bad: `No contact with the parent pool ${parent}.`, rest } : null;
}

/** The headline for the most serious problem among the features. */
function featureHeadline() {
  if (!featuresLoaded.value) return { bad: "", rest: "Loading features…" };
  const named = (test) => features.value.filter(test).map((seats) => seats.feature);
  const waited = named(seatsShort);
  if (waited.length) {
    const seats = features.value.reduce((sum, item) => sum + seatsShort(item), 0);
    const rest = `Waiting requests need ${formatCount(seats, "more seat")}.`;
    // Units are often left over that are too few for a product.
    const isExhausted = (item) => isFull(item) && !(item.products && freeSeats(item));
    const state = features.value.filter(seatsShort).every(isExhausted) ? "full" : "short of seats";
    return { bad: statement(waited, `is ${state}`, `are ${state}`), rest, waited };
  }
  const ended = named((seats) => seats.status !== "valid");
  if (ended.length) {
    return { bad: statement(ended, "has no valid license", "have no valid license"), rest: "" };
  }
  const withheld = named((seats) => seats.withheld && !freeSeats(seats));
  if (withheld.length) return { bad: statement(withheld, "has no free seats", "have no free seats"), rest: "Seats are withheld until the sites report." };
  const full = named((seats) => hasNoneFree(seats) && !seats.reserved && !idleAtSites(seats));
  const held = features.value.reduce((sum, item) => sum + countNonCompeting(item), 0);
  const others = held ? `${formatCount(held, "request is", "requests are")} waiting, but not because of a seat shortage.` : "";
  if (full.length) return { bad: statement(full, "is full", "are full"), rest: others || "No requests are waiting." };
  const kept = named((seats) => seats.reserved && !freeSeats(seats));
  if (kept.length) return { bad: "", rest: `Only reserved seats of ${formatList(kept)} are left. ${others}`.trim() };
  const leased = named(hasNoneFree);
  if (leased.length) return { bad: "", rest: `All unused seats of ${formatList(leased)} are leased to sites. ${others}`.trim() };
  const { concerns = [], trouble = [] } = pool.value;
  // Guests do not receive `concerns`, only a generic `trouble` line if there is an alert.
  const hasAlert = concerns.length ? concerns.some(({ severity }) => severity !== "info") : trouble.length > 0;
  const well = hasAlert || !pool.value.servers.filter(isVoter).every(isHealthy) ? "Every" : "Healthy. Every";
  return { bad: "", rest: `${well} feature has free seats. ${others}`.trim() };
}

/** Format `3 of 10 seats in use.` The seats of uncounted features are named separately. */
function describeUse(all) {
  const counted = all.filter((seats) => !seats.uncounted);
  const uncounted = all.filter((seats) => seats.uncounted);
  const used = (some) => some.reduce((sum, seats) => sum + usedSeats(seats), 0);
  const total = counted.reduce((sum, seats) => sum + capacity(seats), 0);
  const parts = [
    (counted.length || !uncounted.length) && `${formatNumber(used(counted))} of ${formatCount(total, "seat")}`,
    uncounted.length && formatCount(used(uncounted), "uncounted seat"),
  ];
  return `${parts.filter(Boolean).join(" and ")} in use.`;
}

/** The line below the headline: how many servers are up and how many seats are in use. */
export function statisticsLine() {
  const servers = pool.value.servers.filter(isVoter);
  const all = servers.length;
  const up = servers.filter(isReachable).length;
  if (!canGrant.value) return `${up} of ${all} servers reachable. The seat counts below are the last committed values.`;
  const inUse = featuresLoaded.value ? describeUse(features.value) : "";
  if (all === 1) return inUse;
  if (up === all && originalServer.value) return `This browser cannot reach ${originalServer.value}, but the pool has not marked it as down. ${inUse}`;
  if (!pool.value.leader) return `${up} of ${all} servers reachable. ${inUse}`;
  const first = up < all ? `${up} of ${all} servers are up` : `All ${all} servers are up`;
  const tolerance = failureTolerance(servers) > 0 ? `can tolerate ${formatCount(failureTolerance(servers), "failure")}` : "cannot tolerate a failure";
  return `${staleSince.value ? "Last known state: " : ""}${first}, and the pool ${tolerance}. ${inUse}`;
}
