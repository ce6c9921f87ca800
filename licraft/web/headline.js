// The pool's status in words: a headline with the most serious problem, and a line of statistics.

import { role } from "./api.js";
import { originalServer } from "./failover.js";
import { formatCount, formatList, formatNumber, formatTime } from "./format.js";
import { capacity, formatAmount, freeSeats, hasNoFreePlace, isFull, usedSeats } from "./seat-counts.js";
import { canGrant, features, featuresLoaded, online, pool, seatsShort, staleSince, unreachableSince } from "./state.js";
import { countNonCompeting, hasNoIdleSeats } from "./wait-reasons.js";

const isVoter = (server) => !["joining", "removing"].includes(server.state);
const isUp = (server) => server.state !== "down";
const isGranting = (server) => server.state === "up" && !server.witness;

/** Whether a server is reachable: according to the leader, or without one, to the connected server. */
export const isReachable = (server) =>
  pool.value.leader ? isUp(server) : (server.heard ?? server.name === pool.value.server);

/** Build a sentence such as `cad is full.` or `cad and sim are full.` */
const statement = (names, item, many) => `${formatList(names)} ${names.length > 1 ? many : item}.`;

const isHealthy = (server) => isUp(server) && server.healthy !== false;

/** How many more servers can fail before the pool loses quorum or has none left that grants seats. */
function failureTolerance(servers) {
  const healthy = servers.filter(isHealthy);
  const quorum = Math.floor(servers.length / 2) + 1;
  const granting = healthy.filter(isGranting);
  return Math.min(healthy.length - quorum, granting.length - 1);
}

/** Return the headline in two parts: `bad` states the problem, if any, and `rest` is the remaining text. */
export function headline() {
  const { server, leader, concerns = [] } = pool.value;
  if (staleSince.value || role.value === "") {
    const rest = `Showing data from ${formatTime(staleSince.value || undefined, { seconds: true })}.`;
    if (role.value === "") return { bad: "A valid token is required.", rest };
    if (!online.value) return { bad: "This device is offline.", rest };
    return { bad: unreachableSince.value ? `${server} is not responding.` : "Could not load the seat counts.", rest };
  }
  if (!canGrant.value) {
    return { bad: "No quorum: checkouts are failing.", rest: `${server} cannot reach a majority of the servers.` };
  }
  const servers = pool.value.servers.filter(isVoter);
  if (!leader && 2 * servers.filter(isReachable).length <= servers.length) {
    return { bad: "The pool has no leader.", rest: `${server} cannot reach a majority and will soon stop granting seats.` };
  }
  if (concerns.some(({ code }) => code === "restore_pending")) {
    return { bad: "A backup is being restored.", rest: "No seats are granted until the restore finishes." };
  }
  const { severity, code, summary } = pool.value.health;
  const seats = featureHeadline();
  if (code === "server_down") return downHeadline(`${summary}.`, servers, seats);
  if (severity === "critical") return { bad: `${summary}.`, rest: CONSEQUENCES[code] ?? (seats.unlicensed ? "" : seats.bad) };
  if (!leader) return { bad: "", rest: "The servers are electing a leader. Checkouts still work." };
  if (concerns.some((alert) => alert.code === "parent_no_contact")) {
    return { bad: `No contact with the parent pool ${pool.value.parent}.`, rest: CONSEQUENCES.parent_refused };
  }
  return seats.bad || !featuresLoaded.value ? seats : { bad: "", rest: `${summary}. ${seats.rest}` };
}

/** What the critical alerts mean for users, by code. */
const CONSEQUENCES = {
  no_license: "All checkouts are denied.",
  no_granting_server: "New checkouts are failing.",
  no_usable_seats: "New checkouts are denied.",
  parent_not_reached: "No seats are granted until it answers.",
  parent_lease_expiry: "Checkouts are denied until it is renewed.",
  parent_refused: "This site runs on its own until its lease ends.",
  lease_clock_unknown: "Checkouts may fail until the parent pool answers.",
  site_lease_expiry: "Checkouts there are denied.",
};

function downHeadline(bad, servers, seats) {
  const granting = servers.filter(isGranting).map(({ name }) => name);
  if (seats.bad || !granting.length) return { bad, rest: seats.bad };
  const who = granting.length > 2 ? `${granting.length} servers are` : `${formatList(granting)} ${granting.length > 1 ? "are" : "is"}`;
  return { bad, rest: `${who} still granting seats.` };
}

const sum = (all, amount) => all.reduce((total, seats) => total + amount(seats), 0);

/** Group features by their unit, seats first. Seats and units are never added up. */
const byUnit = (all) => ["seat", "unit"].map((unit) => all.filter(({ counts }) => counts.unit === unit)).filter((some) => some.length);

function shortageHeadline(short) {
  const groups = byUnit(short);
  const needs = groups.map((some) => formatAmount(some[0], sum(some, seatsShort), "more"));
  // Units are often left over that are too few for a product, and seats may be of another edition.
  const isExhausted = (item) => hasNoIdleSeats(item) && !item.counts.available && !(item.counts.kind === "units" && (freeSeats(item) || item.counts.held_for_queue));
  const state = short.every(isExhausted) ? "full" : `short of ${formatList(groups.map(([{ counts }]) => `${counts.unit}s`))}`;
  const names = short.map((seats) => seats.feature);
  return { bad: statement(names, `is ${state}`, `are ${state}`), rest: `Waiting requests need ${formatList(needs)}.` };
}

/** The headline for the most serious problem among the features. */
function featureHeadline() {
  if (!featuresLoaded.value) return { bad: "", rest: "Loading features…" };
  const named = (test) => features.value.filter(test).map((seats) => seats.feature);
  const short = features.value.filter(seatsShort);
  if (short.length) return shortageHeadline(short);
  const ended = named((seats) => seats.status !== "valid");
  if (ended.length) {
    return { bad: statement(ended, "has no valid license", "have no valid license"), rest: "", unlicensed: true };
  }
  const withheld = named((seats) => seats.withheld && !freeSeats(seats));
  if (withheld.length) return { bad: statement(withheld, "has no free seats", "have no free seats"), rest: "Seats are withheld until the sites report." };
  const hasIdleSeats = ({ counts }) => counts.reserved || counts.at_sites > counts.in_use_at_sites;
  const full = named((seats) => hasNoFreePlace(seats) || (isFull(seats) && !hasIdleSeats(seats)));
  const held = sum(features.value, countNonCompeting);
  const others = held ? `${formatCount(held, "request is", "requests are")} waiting, but not because of a seat shortage.` : "";
  if (full.length) return { bad: statement(full, "is full", "are full"), rest: others || "No requests are waiting." };
  const kept = named((seats) => seats.counts.reserved && !freeSeats(seats));
  if (kept.length) return { bad: "", rest: `Only reserved seats of ${formatList(kept)} are left. ${others}`.trim() };
  const leased = named(isFull);
  if (leased.length) return { bad: "", rest: `All unused seats of ${formatList(leased)} are leased to sites. ${others}`.trim() };
  return { bad: "", rest: `Every feature has free seats. ${others}`.trim() };
}

/** Format `3 of 10 seats in use.` Units and the seats of uncounted features are named separately. */
function describeUse(all) {
  const counted = byUnit(all.filter(({ counts }) => counts.total !== null));
  const uncounted = byUnit(all.filter(({ counts }) => counts.total === null));
  const parts = [
    ...counted.map((some) => `${formatNumber(sum(some, usedSeats))} of ${formatAmount(some[0], sum(some, capacity))}`),
    ...uncounted.map((some) => formatAmount(some[0], sum(some, usedSeats), "uncounted")),
  ];
  return `${formatList(parts, Infinity) || "No seats"} in use.`;
}

/** The line below the headline: how many servers are up and how many seats are in use. */
export function statisticsLine() {
  const servers = pool.value.servers.filter(isVoter);
  const all = servers.length;
  const up = servers.filter(isReachable).length;
  if (!canGrant.value) return `${up} of ${formatCount(all, "server")} reachable. The seat counts below are the last committed values.`;
  const inUse = featuresLoaded.value ? describeUse(features.value) : "";
  if (all === 1) return inUse;
  if (up === all && originalServer.value) return `This browser cannot reach ${originalServer.value}, but the pool has not marked it as down. ${inUse}`;
  if (!pool.value.leader) return `${up} of ${all} servers reachable. ${inUse}`;
  const first = up < all ? `${up} of ${all} servers are up` : `All ${all} servers are up`;
  const tolerance = failureTolerance(servers) > 0 ? `can tolerate ${formatCount(failureTolerance(servers), "failure")}` : `cannot tolerate ${up < all ? "another" : "a"} failure`;
  const third = servers.some(({ witness }) => witness) ? "that holds seats" : "or a witness";
  const advice = all === 2 ? ` It needs a third server ${third}.` : "";
  return `${staleSince.value ? "Last known state: " : ""}${first}, and the pool ${tolerance}.${advice} ${inUse}`;
}
