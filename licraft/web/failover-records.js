// Failover records: what became of the leadership and the checkouts each time that a server failed.

import { secondsSince } from "./clock.js";
import { formatCount, formatList, formatNumber, formatTime } from "./format.js";
import { html } from "./library.js";
import { loadIfAvailable, LoadStatus, useResource } from "./polling.js";
import { viewUrl } from "./router.js";
import { describeSeatReturn } from "./server-state.js";
import { ShortList } from "./short-list.js";
import { canGrant, pool, staleSince } from "./state.js";

const POLL_MS = 30_000;
const POLL_UNTIL_FINAL_MS = 2000;
/** How long a failover stays on the overview after the server has returned, unless it was an uneventful restart. */
const RECENT_S = 86_400;
const INITIAL_RECORDS = 3;
const MAX_NAMED_HOLDERS = 4;
const EVENT_KINDS = ["server", "leader", "adopted", "reclaimed", "expired"];

/** What can become of a checkout, with the words for one and for several. */
const OUTCOMES = {
  moved: ["moved", "moved"],
  kept: ["stayed", "stayed"],
  ended: ["was checked in", "were checked in"],
  pending: ["is still held", "are still held"],
  expired: ["expired", "expired"],
};

const outcomesOf = (record) => Object.keys(OUTCOMES).filter((outcome) => record[outcome] > 0);
const wordsFor = (record, outcome) => OUTCOMES[outcome][record[outcome] > 1 ? 1 : 0];

const intervalMs = (result) => (result?.failovers.some(({ final }) => !final) ? POLL_UNTIL_FINAL_MS : POLL_MS);

export const useFailovers = () => useResource("v1/failovers", ({ kind }) => EVENT_KINDS.includes(kind), { intervalMs, load: loadIfAvailable });

/** The latest failover if it is recent. There is none to announce while the pool is not known to work. */
export function recentFailover({ result }) {
  const latest = result?.failovers[0];
  if (!latest || staleSince.value || !canGrant.value || !pool.value.leader) return null;
  const isAway = !latest.returned_at && pool.value.servers.some(({ name }) => name === latest.server);
  const isNews = !latest.planned || latest.expired > 0;
  return isAway || (isNews && secondsSince(latest.returned_at || latest.failed_at) < RECENT_S) ? latest : null;
}

const formatMoment = (time) => formatTime(time, { seconds: true });

const formatHolder = ({ user, host }) => `${user || "an unnamed user"}${host ? ` on ${host}` : ""}`;

/** Describe the checkouts: `41 of 42 checkouts moved and 1 expired (ann on ws7).` */
function describeCheckouts(record) {
  const { checkouts, expired_holders: holders = [] } = record;
  if (checkouts === 0) return "It had no checkouts.";
  const isKnown = Number.isInteger(checkouts);
  const names = formatList([...new Set(holders.filter(({ user, host }) => user || host).map(formatHolder))], MAX_NAMED_HOLDERS);
  const parts = outcomesOf(record).map((outcome, at) => {
    const number = formatNumber(record[outcome]);
    const first = isKnown ? `${number} of ${formatCount(checkouts, "checkout")}` : formatCount(record[outcome], "checkout");
    return `${at > 0 ? number : first} ${wordsFor(record, outcome)}${outcome === "expired" && names ? ` (${names})` : ""}`;
  });
  const unknown = isKnown ? "" : "It is unknown how many checkouts it had, and whether any expired.";
  return `${parts.length ? `${formatList(parts, Infinity)}. ` : ""}${unknown}`.trim();
}

const describeSaved = (number) => `${formatCount(number, "checkout")} kept ${number === 1 ? "its" : "their"} seats`;

/** Say whether the users kept their seats, and claim no more than the record shows. */
function describeOutcome({ checkouts, moved, kept, expired, pending }) {
  const saved = moved + kept;
  if (expired > 0) {
    return saved > 0 ? `${describeSaved(saved)}, and ${formatNumber(expired)} expired.` : `${formatCount(expired, "checkout")} expired.`;
  }
  if (pending > 0) return "Users are keeping their seats while their checkouts move.";
  if (Number.isInteger(checkouts)) return checkouts ? "All users kept their seats." : "No user was affected.";
  return moved > 0 ? `At least ${describeSaved(moved)}.` : "It is unknown whether any checkout expired.";
}

/** The good news about a recent failover: who leads now, and that the users kept their seats. */
export function FailoverNote({ record, cause = "", brief = false }) {
  const { server, failed_at: failedAt, returned_at: returnedAt } = record;
  const { leader, servers } = pool.value;
  const hasSeats = servers.some(({ name, allocated }) => name === server && allocated > 0);
  const seatReturn = hasSeats && describeSeatReturn([server]);
  const details = [
    `${record.planned ? "Handover" : "Failover"} from ${server} at ${formatMoment(failedAt)}${cause && ` (${cause})`}.`,
    describeCheckouts(record),
    returnedAt ? `${server} has been back since ${formatMoment(returnedAt)}.` : seatReturn && `Its remaining seats ${seatReturn}.`,
  ];
  return html`<div class=${record.expired > record.moved + record.kept ? "failover-note mostly-lost" : "failover-note"}>
    <p><b>${leader} ${record.leader === leader ? "took over as leader" : "is the leader"}. ${describeOutcome(record)}</b></p>
    ${
      !brief &&
      html`<p class="soft">
        ${details.filter(Boolean).join(" ")}${" "}
        <a href=${viewUrl({ page: "servers" })}>Show the servers</a>
      </p>`
    }
  </div>`;
}

export function FailoverRecords({ resource }) {
  const cannotFailOver = pool.value.servers.length === 1 && !resource.result?.failovers.length;
  if (resource.result === null || cannotFailOver) return null;
  return html`<section class="box failovers" aria-labelledby="failovers">
    <h2 id="failovers">Failovers</h2>
    <${LoadStatus} resource=${resource} what="the failovers" />
    ${
      resource.result &&
      html`<${ShortList}
        all=${resource.result.failovers}
        initial=${INITIAL_RECORDS}
        item=${(record) => html`<${FailoverRecord} record=${record} />`}
        none="No failover is on record."
      />`
    }
  </section>`;
}

function FailoverRecord({ record }) {
  const { server, failed_at: failedAt, leader, leader_since: leaderSince, returned_at: returnedAt } = record;
  const events = [leader && `${leader} became the leader${leaderSince && ` at ${formatMoment(leaderSince)}`}.`, returnedAt && `${server} returned at ${formatMoment(returnedAt)}.`];
  return html`<div>
    <p><b>${server} ${record.planned ? "was stopped" : "failed"} at ${formatMoment(failedAt)}.</b> ${events.filter(Boolean).join(" ")}</p>
    ${
      record.checkouts > 0 &&
      html`<div class="outcomes" aria-hidden="true">
        ${outcomesOf(record).map((outcome) => html`<i key=${outcome} class=${outcome} title=${`${formatNumber(record[outcome])} ${wordsFor(record, outcome)}`} style=${{ flexGrow: record[outcome] }} />`)}
      </div>`
    }
    <p><bdi>${describeCheckouts(record)}</bdi></p>
  </div>`;
}
