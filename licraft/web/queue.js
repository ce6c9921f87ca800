// A feature's queue of waiting requests, in the order in which they will be served.

import { apiRequest, canSeeNames, canSupport } from "./api.js";
import { Cards } from "./cards.js";
import { confirmChange } from "./changes.js";
import { ClientName } from "./client-name.js";
import { secondsSince } from "./clock.js";
import { formatDuration, formatList, formatQuotesIn, totalSeats } from "./format.js";
import { html } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";
import { describeSeats, needsSuffix } from "./products.js";
import { queryWithSites, siteSuffix, UnreachedSites } from "./site-coverage.js";
import { pool } from "./state.js";
import { live, subscribe } from "./stream.js";
import { useWaitEstimate } from "./wait-estimate.js";
import { competesForSeats, waitReason } from "./wait-reasons.js";

/** Poll frequently: a client that gives up causes no event, and it may have been next in the queue. */
const POLL_MS = 2000;
/** A request that joins an empty queue causes a `waiting` event, unless it waits at a site. */
const EMPTY_POLL_MS = 5000;
/** A response this soon after the event may still be from before it, because servers cache the queue. */
const RECENT_WAIT_MS = 5000;
const KINDS = ["waiting", "granted", "denied", "administration"];

let waitedAt = -Infinity;
subscribe((events) => {
  if (events.some(({ kind }) => kind === "waiting")) waitedAt = performance.now();
});

const staysEmpty = (queue) =>
  queue?.total === 0 && !queue.silent?.length && live.peek() && !pool.peek().sites && performance.now() - waitedAt > RECENT_WAIT_MS;

/** Poll the queue of one feature, or the requests for all features that match a `filter`. */
export function useQueue(feature, filter) {
  const resource = useResource(
    `v1/queue?${queryWithSites(feature ? { feature } : filter)}`,
    ({ kind }) => KINDS.includes(kind) && !staysEmpty(resource.result),
    { intervalMs: (queue) => (staysEmpty(queue) ? EMPTY_POLL_MS : POLL_MS), ...(feature && { load: (path) => loadOwnQueue(path, feature) }) },
  );
  return resource;
}

/** Load a feature's queue, without the places that requests for it have in the queues for units. */
async function loadOwnQueue(path, feature) {
  const queue = await apiRequest(path);
  const waiting = queue.waiting.filter((item) => item.feature === feature);
  return { ...queue, waiting, total: queue.total - queue.waiting.length + waiting.length };
}

/** The seats that requests compete for, up to and including a queue position. */
export const seatsUpTo = ({ waiting }, place) =>
  totalSeats(waiting.filter((item) => item.place <= place && competesForSeats(item)));

export function FeatureQueue({ name }) {
  const resource = useQueue(name);
  const { total, silent = [], deadlocks = [] } = resource.result ?? {};
  return html`${total > 0 && html`<${Queue} name=${name} queue=${resource.result} />`}
    ${deadlocks.map((text) => html`<p class="bad small"><bdi>${formatQuotesIn(text)}</bdi></p>`)}
    ${silent.length > 0 && html`<p class="wait small">Could not load the queue from ${formatList(silent)}.</p>`}
    <${UnreachedSites} result=${resource.result} what="Waiting requests" />
    <${LoadStatus} resource=${resource} what="the queue" quiet />`;
}

function Queue({ name, queue }) {
  const estimate = useWaitEstimate(name, queue);
  const left = (item) => {
    const { brief } = estimate(seatsUpTo(queue, item.place));
    return competesForSeats(item) && brief && html`<p>${brief}</p>`;
  };
  const next = queue.waiting.find(competesForSeats);
  const { brief, note } = estimate(next?.count ?? 0);
  return html`<${WaitingRequests} all=${queue.waiting} total=${queue.total} left=${left} />
    ${next && html`<p class="soft small">${note}${!brief && canSeeNames() && " Use “Ask” to ask a holder to release a seat."}</p>`}`;
}

/** List waiting requests. `left` renders a request's estimated remaining wait. */
export function WaitingRequests({ all, total, left, withFeature = false }) {
  const card = (item) => html`<div>
      ${item.place}. <${ClientName} client=${item.client} />${siteSuffix(item)} needs ${describeSeats(item, withFeature)}${needsSuffix(item)},${" "}
      waiting ${formatDuration(secondsSince(item.since))} (${waitReason(item)})${left?.(item)}
    </div>
    ${
      canSupport() &&
      item.place > 1 &&
      !item.site &&
      html`<button aria-label=${`Move to front: ${item.client.user || "unnamed"}`} onClick=${() => confirmChange("move-to-front", { id: item.id })}>
        Move to front
      </button>`
    }`;
  return html`<${Cards} title="Waiting" kind="waits" all=${all} total=${total} card=${card} />`;
}
