// One sentence about the pool, the worst thing first, and one with the figures.

import { role } from "./api.js";
import { home } from "./elsewhere.js";
import {
  asOf,
  features,
  featuresRead,
  granting,
  online,
  pool,
  silentSince,
  unused,
  used,
  wanted,
} from "./state.js";
import { heldBack, isFull } from "./wait-reasons.js";
import { count, figure, listed, moment, sentence, spelled } from "./words.js";

const counts = (server) => !["joining", "removing"].includes(server.state);
const isUp = (server) => server.state !== "down";

/** Whether the server that answers hears another one. With a leader the pool's word counts. */
export const isHeard = (server) =>
  pool.value.leader ? isUp(server) : (server.heard ?? server.name === pool.value.server);

/** `cad is full.`, `cad and sim are full.` */
const say = (names, one, many) => `${listed(names)} ${names.length > 1 ? many : one}.`;

const isHealthy = (server) => isUp(server) && server.healthy !== false;

/** How many more servers may fail. Only healthy ones count. */
const spare = (servers) => servers.filter(isHealthy).length - (Math.floor(servers.length / 2) + 1);

/** Whether the others are a majority without a server. */
export function mayEnd(name) {
  const servers = pool.value.servers.filter(counts);
  return 2 * servers.filter((one) => one.name !== name && isHeard(one)).length > servers.length;
}

/** `bad` is the trouble, `rest` what else the sentence says; without trouble it is all `rest`. */
export function headline() {
  const { server, leader, license, concerns = [] } = pool.value;
  if (asOf.value || role.value === "") {
    const rest = `This picture is of ${moment(asOf.value || undefined, { seconds: true })}.`;
    if (role.value === "") return { bad: "The pool asks for a new token.", rest };
    if (!online.value) return { bad: "This machine has no network.", rest };
    return { bad: silentSince.value ? `${server} is silent.` : "The seats cannot be read.", rest };
  }
  if (!granting.value) {
    return { bad: "No seats are granted.", rest: `${server} hears no majority of the servers.` };
  }
  if (!leader) {
    if (2 * pool.value.servers.filter(isHeard).length > pool.value.servers.filter(counts).length) {
      return { bad: "", rest: "The servers are electing a leader, and still grant seats." };
    }
    return { bad: "No server leads the pool.", rest: `${server} hears no majority, and soon grants no seats.` };
  }
  if (concerns.some(({ code }) => code === "restore_pending")) {
    return { bad: "A backup is being restored.", rest: "No seats are granted until that is done." };
  }
  if (!license.sequence) {
    return { bad: "No license is installed.", rest: "No program gets a seat." };
  }
  const servers = pool.value.servers.filter(counts);
  const seats = ofSeats();
  const down = servers.filter((one) => !isUp(one)).map((one) => one.name);
  if (!down.length) return seats;
  const bad = say(down, "is down", "are down");
  if (spare(servers) <= 0) return { bad: `${bad} No other server may fail.`, rest: seats.bad };
  if (seats.waited) return { bad: `${seats.bad} ${bad}`, rest: seats.rest };
  return { bad, rest: `${sentence(spelled(servers.length - down.length))} others go on.` };
}

/** The worst that is true of the features. */
function ofSeats() {
  if (!featuresRead.value) return { bad: "", rest: "Reading the features…" };
  const named = (test) => features.value.filter(test).map((seats) => seats.feature);
  const waited = named(wanted);
  if (waited.length) {
    const seats = features.value.reduce((sum, one) => sum + wanted(one), 0);
    const rest = `${sentence(spelled(seats))} more ${seats > 1 ? "seats are" : "seat is"} waited for.`;
    const state = features.value.filter(wanted).every(isFull) ? "full" : "short of seats";
    return { bad: say(waited, `is ${state}`, `are ${state}`), rest, waited };
  }
  const ended = named((seats) => seats.status !== "valid");
  if (ended.length) {
    return { bad: say(ended, "has no valid license", "have no valid license"), rest: "" };
  }
  const full = named((seats) => seats.deployed && !unused(seats) && !seats.reserved);
  const held = features.value.reduce((sum, one) => sum + heldBack(one), 0);
  const others = held ? `${count(held, "request is", "requests are")} waiting, but not for free seats.` : "";
  if (full.length) return { bad: say(full, "is full", "are full"), rest: others || "Nobody waits." };
  const kept = named((seats) => seats.reserved && !unused(seats));
  if (kept.length) return { bad: "", rest: `Only reserved seats of ${listed(kept)} are left. ${others}`.trim() };
  const { concerns = [], trouble = [] } = pool.value;
  // Guests get no concerns, only a line of text if there is an alert.
  const hasAlert = concerns.length ? concerns.some(({ severity }) => severity !== "info") : trouble.length > 0;
  const well = hasAlert || !pool.value.servers.filter(counts).every(isHealthy) ? "Every" : "All is well: every";
  return { bad: "", rest: `${well} feature has free seats. ${others}`.trim() };
}

/** The servers and seats in figures. */
export function figures() {
  const servers = pool.value.servers.filter(counts);
  const all = servers.length;
  const up = servers.filter(isHeard).length;
  if (!granting.value) return `${up} of ${all} servers heard. The seats below are as last agreed.`;
  const taken = features.value.reduce((sum, seats) => sum + used(seats), 0);
  const seats = features.value.reduce((sum, one) => sum + one.deployed, 0);
  const inUse = featuresRead.value ? `${figure(taken)} of ${count(seats, "seat")} are in use.` : "";
  if (all === 1) return inUse;
  if (up === all && home.value) return `${home.value} does not answer this page, and is not known to be down. ${inUse}`;
  if (!pool.value.leader) return `${up} of ${all} servers heard. ${inUse}`;
  const first = up < all ? `${up} of ${all} servers are up` : `All ${all} servers are up`;
  const mayFail = spare(servers) > 0 ? spelled(spare(servers)) : "none";
  return `${asOf.value ? "Then: " : ""}${first}, and ${mayFail} may fail. ${inUse}`;
}
