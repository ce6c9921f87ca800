// Answers one person or machine in sentences: the place in the queue, why not, and whom to ask.

import { address } from "./address.js";
import { mayChange } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { expectAskBy } from "./asks.js";
import { age } from "./clock.js";
import { contactOf, Linked } from "./contact.js";
import { reasonOf, reasonSentence } from "./denied.js";
import { useGuess } from "./guess.js";
import { html, useState } from "./library.js";
import { OwnSeats } from "./release.js";
import { askToRevokeAll, byFeature } from "./revoke.js";
import { granting, names } from "./state.js";
import { competes, forSeat, waitReason } from "./wait-reasons.js";
import { seatsUpTo, useQueue } from "./waiting.js";
import { count, listed, moment, ordinal, seatsOf, span } from "./words.js";

/** So many features that somebody lacks are told of. */
const TOLD = 3;
/** A rule's `say` that names a contact replaces the pool's contact. Administrators write it, not licraft. */
const NAMES_CONTACT = /\b(ask|call|contact|write)\b|\w@\w|https?:/i;

/** `field` says whether `name` is a "user" or a "host"; `known` has the entries of all who were found. */
export function Person({ field, name, known, atLeast }) {
  const own = (all) => all.filter(({ client }) => client[field] === name);
  const [holds, waits, offline, booked] = [
    known.holds,
    known.waits,
    known.offline.filter((one) => !one.written_off),
    known.booked,
  ].map(own);
  const served = ({ feature, time }) =>
    waits.some((one) => one.feature === feature) ||
    holds.some((one) => one.feature === feature && Date.parse(one.granted_at) > Date.parse(time));
  const latest = [...Map.groupBy(own(known.denied), (one) => one.feature).values()].map(
    ([one]) => one,
  );
  const denied = latest.filter((one) => !served(one)).sort((a, b) => b.time.localeCompare(a.time));
  const who = html`<b>${name}</b>`;
  return html`<div class="person">
    ${waits.slice(0, TOLD).map(
      (one) => html`<p key=${one.id + one.feature}>
        ${who} is ${ordinal(one.place)} in the queue for <${Link} feature=${one.feature} /> (${waitReason(one)})${forSeat(one)},
        ${" "}and has waited <span aria-live="off">${span(age(one.since))}</span>.${" "}
        ${competes(one) && html`<${When} feature=${one.feature} place=${one.place} />`}${" "}
        <${Help} feature=${one.feature} user=${one.client.user} full=${competes(one)} />
      </p>`,
    )}
    ${denied.slice(0, TOLD).map(
      (one) => html`<div key=${one.feature}>
        <p>${who} was denied <${Link} feature=${one.feature} /> at ${moment(one.time)}: ${reasonOf(one)}.</p>
        <${Check} feature=${one.feature} client=${one.client} seats=${one.count} before=${reasonOf(one)} />
      </div>`,
    )}
    ${
      holds.length > 0 &&
      html`<p>
        ${who} has ${atLeast && "at least "}${count(seatsOf(holds), "seat")}: ${byFeature(holds)}.${" "}
        ${
          mayChange() &&
          html`<button onClick=${() => askToRevokeAll(field, name)} aria-label=${`Take all back from ${name}`}>
            Take all back
          </button>`
        }
      </p>`
    }
    ${field === "user" && holds.length > 0 && html`<${OwnSeats} user=${name} />`}
    ${offline.length > 0 && html`<p>${who} has ${count(seatsOf(offline), "seat")} offline: ${byFeature(offline)}.</p>`}
    ${booked.length > 0 && html`<p>${who} has booked seats for job ${listed(booked.map((one) => one.id))}.</p>`}
  </div>`;
}

/** Somebody of whom nothing is known may still ask whether a start would succeed. `silent` names servers. */
export function Stranger({ name, silent }) {
  const [feature, setFeature] = useState("");
  return html`<div class="person">
    ${
      silent.length
        ? html`<p>“<bdi>${name}</bdi>” was not found, but may wait at ${listed(silent)}: the queue there is not known.</p>`
        : html`<p>Nobody called “<bdi>${name}</bdi>” has seats, waits, or was denied of late.</p>`
    }
    <label class="inline">
      Would ${name} get a seat of
      <select value=${feature} onChange=${(event) => setFeature(event.target.value)}>
        <option value="">a feature…</option>
        ${names.value.toSorted().map((one) => html`<option value=${one}>${one}</option>`)}
      </select>
    </label>
    ${feature && html`<${Check} feature=${feature} client=${{ user: name }} seats=${1} />`}
  </div>`;
}

const Link = ({ feature }) => html`<a href=${address({ feature })}>${feature}</a>`;

const REUSED = {
  shared: "The seat of a running program can be shared",
  lingering: "A seat is still lingering for this user",
};

/** Whether a checkout would be granted now; the reason is repeated unless it is the one of `before`. */
function Check({ feature, client: { user, host, app }, seats, before }) {
  const query = new URLSearchParams({ count: seats, ...(user && { user }), ...(host && { host }), ...(app && { app }) });
  const path = `v1/features/${encodeURIComponent(feature)}/check?${query}`;
  const asked = useAsked(
    path,
    (event) => event.feature === feature || event.kind === "administration",
  );
  const { granted, reason, detail, summary, place, ahead, reuses, say = "" } = asked.found ?? {};
  if (!asked.found || asked.fault) {
    return html`<${Unread} asked=${{ fault: asked.fault }} what="the state now" /> <${Help} feature=${feature} />`;
  }
  if (granted && granting.value)
    return html`<p class="now">${REUSED[reuses] ?? "A seat is free now"}: start the program.</p>`;
  const denial = detail ? { summary, text: detail } : { summary: "no seats are granted" };
  const why = reasonOf(denial);
  const full = reason === "no_seats";
  return html`<p class="now">
    ${why === before ? "That is still so." : `${before ? `Now: ${why}` : `No. ${reasonSentence(denial)}`}.`}
    ${full && place > 0 && ` A program that waits would be ${ordinal(place)} in the queue${forSeat({ place, ahead })}.`}
    ${full && place > 0 && html` <${When} feature=${feature} place=${place - 1} more=${seats} />`}${" "}
    ${!NAMES_CONTACT.test(say) && html`<${Help} feature=${feature} user=${user} full=${full} />`}
  </p>`;
}

/** When the queue of a feature is served up to a place, and `more` seats after it. */
function When({ feature, place, more = 0 }) {
  const { found } = useQueue(feature);
  return found && html`<${Guess} feature=${feature} queue=${found} seats=${seatsUpTo(found, place) + more} />`;
}

function Guess({ feature, queue, seats }) {
  const { brief, note } = useGuess(feature, queue)(seats);
  return html`<span aria-live="off">${brief && `${brief}. `}${note}</span>`;
}

function toHolders(user) {
  expectAskBy(user);
  // On a phone the holders of the open feature lie below the window.
  setTimeout(() => document.querySelector(".features .open .holders")?.scrollIntoView(), 100);
}

/** Whom to ask about a feature: its holders if it is `full`, and the administrator's contact. */
function Help({ feature, user, full = false }) {
  const contact = contactOf(feature);
  const holders = html`<a href=${address({ feature })} onClick=${() => toHolders(user)}>a colleague who has a seat</a>`;
  if (!contact) return full ? html`Ask ${holders}.` : "Ask the administrator of your licenses.";
  return html`Ask ${full && html`${holders}, or `}<${Linked} text=${contact} />.`;
}
