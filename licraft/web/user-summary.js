// The search summary for one user or host: queue position, reason for a denial, and whom to contact.

import { canSupport } from "./api.js";
import { confirmChange } from "./changes.js";
import { secondsSince } from "./clock.js";
import { contactOf, LinkedText } from "./contact.js";
import { reasonOf, reasonSentence } from "./denial-list.js";
import { formatDuration, formatList, formatQuotesIn, formatTime, ordinal } from "./format.js";
import { FeatureLink } from "./holders.js";
import { html, useState } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";
import { formatRequested, formatSeatsByFeature, formatUnits, isAbout, needsSuffix, requested } from "./products.js";
import { seatsUpTo, useQueue } from "./queue.js";
import { openReleaseRequestDialog, setLikelyRequester } from "./release-requests.js";
import { viewUrl } from "./router.js";
import { ReleasableSeats } from "./self-release.js";
import { canGrant, featureNames, featuresPayingFor, pool, productNames } from "./state.js";
import { useWaitEstimate } from "./wait-estimate.js";
import { competesForSeats, seatPositionSuffix, waitReason } from "./wait-reasons.js";

/** The maximum number of waiting requests, and of denials, that a summary describes. */
const MAX_ITEMS = 3;
/**
 * If a rule's `say` text, which an administrator writes, names a contact, the pool's contact is omitted.
 */
const NAMES_CONTACT = /\b(ask|call|contact|write)\b|\w@\w|https?:/i;

/** Summarize the user or host `name`, whose entries in `known` pass `select`. `filter` selects them at the server. */
export function UserSummary({ name, filter, select, known, atLeast }) {
  const own = (all) => all.filter(select);
  const [holds, waits, offline, booked] = [
    known.holds,
    known.waits,
    known.offline.filter((item) => !item.written_off),
    known.booked,
  ].map(own);
  const nameOf = (item) => requested(item).feature;
  const serves = (item, denial) => [nameOf(denial), ...(denial.alternatives ?? [])].includes(nameOf(item));
  const served = (denial) =>
    waits.some((item) => serves(item, denial)) ||
    holds.some((item) => serves(item, denial) && Date.parse(item.granted_at) > Date.parse(denial.time));
  const latest = [...Map.groupBy(own(known.denied), nameOf).values()].map(([item]) => item);
  const denied = latest.filter((item) => !served(item)).sort((a, b) => b.time.localeCompare(a.time));
  const who = html`<b>${name}</b>`;
  return html`<div class="person">
    ${waits.slice(0, MAX_ITEMS).map(
      (item) => html`<p key=${item.id + item.feature}>
        ${who} is ${ordinal(item.place)} in the queue for <${FeatureLink} feature=${item.feature} />${item.product && ` to run ${nameOf(item)}`} (${waitReason(item)})${seatPositionSuffix(item)},
        ${" "}and has waited <span aria-live="off">${formatDuration(secondsSince(item.since))}</span>.${" "}
        ${competesForSeats(item) && html`<${QueueWait} feature=${item.feature} place=${item.place} />`}${" "}
        <${WaitingHint} request=${item} />
      </p>`,
    )}
    ${denied.slice(0, MAX_ITEMS).map(
      (item) => html`<div key=${nameOf(item)}>
        <p>${who} was denied <${FeatureLink} feature=${nameOf(item)} />${needsSuffix(item)} at ${formatTime(item.time)}: ${reasonOf(item)}.</p>
        <${AvailabilityCheck} request=${item} before=${reasonOf(item)} />
      </div>`,
    )}
    ${
      holds.length > 0 &&
      html`<p>
        ${who} has ${atLeast && "at least "}${formatRequested(holds)}: ${formatSeatsByFeature(holds)}.${" "}
        ${
          canSupport() &&
          html`<button onClick=${() => confirmChange("revoke", filter)} aria-label=${`Revoke all seats of ${name}`}>
            Revoke all
          </button>`
        }
      </p>`
    }
    ${filter.user && holds.length > 0 && html`<${ReleasableSeats} user=${filter.user} holds=${holds} />`}
    ${offline.length > 0 && html`<p>${who} has ${formatRequested(offline)} offline: ${formatSeatsByFeature(offline)}.</p>`}
    ${booked.length > 0 && html`<p>${who} has booked seats for job ${formatList(booked.map((item) => item.id))}.</p>`}
  </div>`;
}

/**
 * For a user with no activity, offer to check whether a checkout would succeed. `silent` lists
 * unreachable servers, and `unreached` sites.
 */
export function UnknownUser({ name, client, silent, unreached = [] }) {
  const [feature, setFeature] = useState("");
  return html`<div class="person">
    ${
      silent.length
        ? html`<p>“<bdi>${name}</bdi>” was not found, but may be waiting on ${formatList(silent)}, where the queue could not be loaded.</p>`
        : html`<p>No checkouts, waiting requests or recent denials for user “<bdi>${name}</bdi>”${unreached.length > 0 && " in the pools that responded"}.</p>`
    }
    <label class="inline">
      Check whether ${name} can get a seat of
      <select value=${feature} onChange=${(event) => setFeature(event.target.value)}>
        <option value="">Select a feature…</option>
        ${[...new Set([...featureNames.value, ...productNames.value])].sort().map((item) => html`<option value=${item}>${item}</option>`)}
      </select>
    </label>
    ${feature && html`<${AvailabilityCheck} request=${{ feature, count: 1, client }} />`}
  </div>`;
}

const REUSED = {
  shared: "The seat of a running application can be shared",
  lingering: "A seat is still lingering for this user",
};

/** Poll the server's dry run of a denied or waiting request, which `licraft why` shows too. */
function useCheck(request, enabled = true) {
  const { feature, count } = requested(request);
  const { user, host, app, project, display } = request.client;
  const { version, booking, options = [], alternatives = [] } = request;
  const given = { count, version, booking, options: options.join("\n"), alternatives: alternatives.join("\n"), user, host, app, project, display, sites: pool.value.sites > 0 };
  const query = new URLSearchParams(Object.entries(given).filter(([, value]) => value));
  return useResource(
    enabled && `v1/features/${encodeURIComponent(feature)}/check?${query}`,
    (event) => [feature, ...alternatives].some((name) => isAbout(event, name)) || featuresPayingFor(feature).includes(event.feature) || event.kind === "administration",
  );
}

function WaitingHint({ request }) {
  const isNarrow = competesForSeats(request) && needsSuffix(request) && !request.site;
  const { result } = useCheck(request, isNarrow);
  return html`<${ContactHint} feature=${request.feature} request=${request} check=${isNarrow ? result : competesForSeats(request)} />`;
}

/** Show whether a request would be granted now. The reason is omitted if it equals `before`. */
function AvailabilityCheck({ request, before }) {
  const resource = useCheck(request);
  const { feature, count } = resource.result ?? requested(request);
  const { granted, reason, detail, summary, cause, help, place, ahead, reuses, paid, warning, say = "" } = resource.result ?? {};
  if (!resource.result || resource.error) {
    return html`<${LoadStatus} resource=${{ error: resource.error }} what="the current availability" /> <${ContactHint} feature=${feature} />`;
  }
  if (granted && warning)
    return html`<p class="now">A seat is free, but some applications cannot verify its license. <${ContactHint} feature=${feature} /></p>`;
  if (granted && canGrant.value)
    return html`<p class="now">${REUSED[reuses] ?? `A seat ${request.alternatives ? `of ${feature} ` : ""}is free now`}${paid && `, for ${formatUnits(paid)}`}. You can start the application.</p>`;
  const denial = detail ? { summary, text: detail, product: paid && { feature } } : { summary: "no seats are being granted" };
  const why = reasonOf(denial);
  const full = reason === "no_seats";
  return html`<p class="now">
    ${why === before ? "This still applies." : `${before ? `Now: ${why}` : `Not available. ${reasonSentence(denial)}`}.`}
    ${!place && (full || cause === "over_price_table") && help && ` What would help: ${formatQuotesIn(help)}.`}
    ${full && place > 0 && ` A new request would be ${ordinal(place)} in the queue${seatPositionSuffix({ place, ahead })}.`}
    ${full && place > 0 && html` <${QueueWait} feature=${paid?.feature ?? feature} place=${place - 1} more=${paid?.count ?? count} />`}${" "}
    ${!NAMES_CONTACT.test(say) && html`<${ContactHint} feature=${paid?.feature ?? feature} request=${request} check=${full && place > 0 && resource.result} />`}
  </p>`;
}

/** Estimate the wait until the queue is served up to position `place`, plus `more` seats. */
function QueueWait({ feature, place, more = 0 }) {
  const { result } = useQueue(feature);
  return result && html`<${WaitEstimate} feature=${feature} queue=${result} seats=${seatsUpTo(result, place) + more} />`;
}

function WaitEstimate({ feature, queue, seats }) {
  const { brief, note } = useWaitEstimate(feature, queue)(seats);
  return html`<span aria-live="off">${brief && `${brief}. `}${note}</span>`;
}

/** Suggest whom to contact about a feature: the configured contact, and after a `check` that found too few seats, holders. */
function ContactHint({ feature, request, check }) {
  const contact = contactOf(feature);
  const holders = check && suggestHolders(feature, request, check);
  if (!contact) return holders ? html`Ask ${holders}.` : "Contact your license administrator.";
  return html`${holders ? html`Ask ${holders}, or contact ` : "Contact "}<${LinkedText} text=${contact} />.`;
}

/** For a request that needs particular seats, name only the holders whose seats would help. */
function suggestHolders(feature, request, { holders }) {
  const remember = () => setLikelyRequester(request.client.user);
  if (!needsSuffix(request) || !holders) {
    return html`<a href=${viewUrl({ feature })} data-part=".holders" onClick=${remember}>a colleague who has a seat${needsSuffix(request)}</a>`;
  }
  const ask = (item) => {
    remember();
    openReleaseRequestDialog(item);
  };
  const buttons = holders.slice(0, MAX_ITEMS).map((item, at) => {
    const who = item.client.user || "unnamed";
    return html`${at > 0 && " or "}<button aria-label=${`Ask ${who} to release the seat`} onClick=${() => ask(item)}>${who}</button>`;
  });
  return buttons.length > 0 && buttons;
}
