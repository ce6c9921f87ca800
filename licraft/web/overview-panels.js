// The panels below the feature list: servers, sites, license file, backup, pending borrows and recent activity.

import { canAudit, canChange, canSeeLicenseAndPolicy } from "./api.js";
import { confirmDrain } from "./changes.js";
import { ClientName, isLingering } from "./client-name.js";
import { formatCount, formatDatesIn, formatNumber, formatQuotesIn, formatTime } from "./format.js";
import { canSeeLastBackup, LastBackup } from "./last-backup.js";
import { LicenseUpdates } from "./license-updates.js";
import { html } from "./library.js";
import { openLicenseDialog, openRollbackDialog } from "./license-dialog.js";
import { describeSeats, requested, unitsSuffix } from "./products.js";
import { view, viewUrl } from "./router.js";
import { isFailed, roleOf } from "./server-state.js";
import { ParentSummary, sitesLabel, SitesSummary } from "./sites.js";
import { canGrant, features, hasOneServer, pool, unitOf } from "./state.js";
import { checkoutsHidden, events, live, streamLimitReached } from "./stream.js";
import { VendorFiles } from "./vendor-files.js";
import { queuePositionText } from "./wait-reasons.js";

const MAX_EVENTS = 15;
const MAX_BORROWS = 8;

export function ServersPanel() {
  const { servers, license, site } = pool.value;
  return html`<section aria-labelledby="servers">
    <h3 id="servers">${hasOneServer.value ? "Server" : "Servers"}</h3>
    <${ServerList} all=${servers} />
    <${Borrows} />
    ${sitesLabel() && html`<${site ? ParentSummary : SitesSummary} />`}
    ${!site && html`<${LicenseSummary} sequence=${license.sequence} />`}
    <${LicenseUpdates} />
    ${canSeeLastBackup() && html`<h3>Backup</h3><ul class="lines"><li><${LastBackup} /></li></ul>`}
  </section>`;
}

const LicenseSummary = ({ sequence }) =>
  html`<h3>License</h3>
    <ul class="lines">
      <li>
        ${!sequence ? "No license is installed" : canSeeLicenseAndPolicy() ? html`<a href=${viewUrl({ page: "license" })}>License file ${sequence}</a>` : `License file ${sequence}`}
        ${canChange() && html`<button class="end" onClick=${openLicenseDialog}>Install license</button>`}
        ${canChange() && sequence > 1 && html`<button onClick=${openRollbackDialog}>Roll back</button>`}
      </li>
      <${VendorFiles} />
    </ul>`;

export const ServerList = ({ all }) =>
  html`<ul class="lines servers">
    ${all.map(
      (server) => html`<li key=${server.name}>
        <a href=${viewUrl({ page: "servers", of: server.name })}><b>${server.name}</b></a>
        <${ServerState} server=${server} />
        <span class="soft end">${describeAllocation(server)}</span>
        ${canChange() && canGrant.value && !server.witness && (server.state === "draining" || (server.state === "up" && !hasOneServer.value)) && html`<${DrainButton} server=${server} />`}
      </li>`,
    )}
  </ul>`;

export function describeAllocation({ witness, in_use: inUse, allocated, uncounted }) {
  if (uncounted) return `${formatNumber(inUse)} in use`;
  const seats = `${formatNumber(inUse)} of ${formatNumber(allocated)} in use`;
  if (!witness) return seats;
  return allocated ? `witness, ${seats}` : "witness, holds no seats";
}

function ServerState({ server }) {
  const role = roleOf(server);
  if (role === "up" || role === "follower" || role === "witness") return null;
  return html`<span class=${isFailed(role) ? "bad" : role === "leader" ? "soft" : "wait"}>${role}</span>`;
}

function DrainButton({ server }) {
  const label = server.state === "up" ? "Drain" : "Undrain";
  return html`<button onClick=${() => confirmDrain(server)} aria-label=${`${label} ${server.name}`}>
    ${label}
  </button>`;
}

/** Borrow requests between servers that have not been fully served. */
function Borrows() {
  const open = features.value.flatMap((seats) =>
    seats.borrowing.open.map((borrow) => ({ ...borrow, feature: seats.feature })),
  );
  if (!open.length || hasOneServer.value) return null;
  return html`<h3>Borrowing${open.length > MAX_BORROWS && `: ${MAX_BORROWS} of ${formatNumber(open.length)}`}</h3>
    <ul class="lines">
      ${open.slice(0, MAX_BORROWS).map(
        (borrow) => html`<li key=${borrow.id + borrow.feature}>
          <span>
            ${borrow.server} needs ${formatCount(borrow.want, `more ${unitOf(borrow.feature)}`)} of${" "}<b>${borrow.feature}</b>
          </span>
          <span class="soft end">
            ${borrow.source ? "requested from other servers" : "waiting for a checkin"}
          </span>
        </li>`,
      )}
    </ul>`;
}

/** The audit record of a revoked checkout repeats the `revoked` event, unless that happened at a site. */
const isRevocation = (change) => change?.action === "remove_authorization" && change.effect === "done" && !/ at the site \S+$/.test(change.params?.holder);

/** A booking gathers its seats with a checkout, `booking/JOB/...`, which ends once they are booked. */
const isForBooking = (checkout = "") => checkout.startsWith("booking/");

const isHiddenKind = (kind) => ["refused", "undelivered", "overdue"].includes(kind) || (hasOneServer.value && ["leader", "transferred", "borrowed"].includes(kind));

const isWorthShowing = ({ kind, checkout = "", change }) =>
  !isHiddenKind(kind) && !isLingering(checkout) && !isRevocation(change) && !(kind === "granted" && isForBooking(checkout));

function emptyActivityText() {
  if (streamLimitReached.value)
    return "This server has too many viewers for live activity. Seat counts still refresh every few seconds.";
  return live.value ? "No activity yet." : "Not connected.";
}

/** A request has a `waiting` event for each attempt and each server. Keep the latest. Guests may know it only by its place. */
function withoutRepeatedWaits(newestFirst) {
  const nextKind = new Map();
  return newestFirst.filter(({ kind, client, feature, count, place }) => {
    const request = `${client?.id || place} ${feature} ${count}`;
    const isRepeated = kind === "waiting" && nextKind.get(request) === kind;
    nextKind.set(request, kind);
    return !isRepeated;
  });
}

export function RecentActivity() {
  const result = withoutRepeatedWaits(events.value.filter(isWorthShowing)).slice(0, MAX_EVENTS);
  return html`<section aria-labelledby="events">
    <h3 id="events">Recent activity</h3>
    <ul class="lines events">
      ${result.map(
        (event) => html`<li key=${event.id}>
          <time datetime=${event.time}>${formatTime(event.time, { seconds: true })}</time>
          <span><${EventText} event=${event} /></span>
        </li>`,
      )}
      ${!result.length && html`<li class="soft">${emptyActivityText()}</li>`}
    </ul>
    ${
      checkoutsHidden.value &&
      html`<p class="soft">
        Checkouts are hidden because there are too many.${" "}
        <button onClick=${() => (checkoutsHidden.value = false)}>Show checkouts</button>
      </p>`
    }
    ${canAudit() && html`<p class="small"><a href=${viewUrl({ page: "use", span: "yesterday" })}>Yesterday's denials</a></p>`}
    ${!view.value.wall && html`<p class="small unprinted"><a href=${viewUrl({ wall: 1 })}>Wall display</a></p>`}
  </section>`;
}

const EVENT_VERBS = {
  granted: "checked out",
  returned: "checked in",
  expired: "stopped sending heartbeats and lost",
  revoked: "lost",
  repriced: "now holds",
  waiting: "is waiting for",
  denied: "was denied",
};

const REVOCATION_VERBS = { released: "released", time_limit: "reached the time limit and lost" };

/** Describe one event: what a user did, or otherwise the server's own text. */
function EventText({ event }) {
  const verb = (event.kind === "revoked" && REVOCATION_VERBS[event.reason]) || EVENT_VERBS[event.kind];
  if (event.kind === "missed") return `${formatCount(event.count, "event is", "events are")} missing here`;
  if (event.kind === "offline") return html`<${OfflineEventText} event=${event} />`;
  if (event.kind === "returned" && isForBooking(event.checkout)) return html`<${BookingEventText} event=${event} />`;
  if (!verb || !event.feature) return html`<bdi>${formatQuotesIn(formatDatesIn(event.text || event.kind))}</bdi>`;
  const what = `${verb} ${formatCount(requested(event).count, unitOf(requested(event).feature))} of`;
  const revoked = event.kind === "revoked" && !REVOCATION_VERBS[event.reason];
  return html`<${ClientName} client=${event.client} /> ${what} <b>${requested(event).feature}</b>${unitsSuffix(event)}${revoked && " (revoked)"}${event.kind === "waiting" && queuePositionText(event)}`;
}

function BookingEventText({ event }) {
  const [job, user] = [event.checkout.split("/")[1], event.client?.user];
  return html`${job ? html`Job <b>${job}</b>` : "A job"}${user && ` (${user})`} booked ${describeSeats(event)}`;
}

function OfflineEventText({ event }) {
  const [who, what] = [html`<${ClientName} client=${event.client} />`, describeSeats(event)];
  if (!event.reason) return html`${who} checked out ${what} for offline use`;
  if (event.reason === "returned") return html`${who} checked in ${what} after offline use`;
  return html`${who} no longer holds ${what} offline (${event.reason})`;
}
