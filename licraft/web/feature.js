// An open feature: who holds its seats, who waits, who was denied, and where the seats are.

import { address, adjust, view } from "./address.js";
import { mayAudit, mayChange, seesFiles, seesNames } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { Asks, useAsks } from "./asks.js";
import { Contact } from "./contact.js";
import { deniedToday } from "./denials.js";
import { Denied } from "./denied.js";
import { Holders, useHolders } from "./holders.js";
import { Bookings, Offline, useBookings, useOffline } from "./kept.js";
import { html } from "./library.js";
import { askForLicense } from "./license.js";
import { Plot } from "./plot.js";
import { Rules } from "./policy.js";
import { Shares } from "./shares.js";
import { pool, unused } from "./state.js";
import { Waiting } from "./waiting.js";
import { count, day, lastDay } from "./words.js";

const HOUR_MS = 3_600_000;

/** On a phone the parts follow each other, and the people without seats come first. */
export function Feature({ seats }) {
  const name = seats.feature;
  const own = (one) => one.feature === name;
  return html`<div class="open" tabindex="-1">
    <div class="side wanting">
      <${Waiting} name=${name} />
      <${Denied} all=${deniedToday.value.get(name)} />
      <${Asks} title="Asked for" all=${useAsks().filter(own)} />
      <${Contact} feature=${name} />
    </div>
    <${Held} seats=${seats} />
    <div class="side">
      <${Bookings} asked=${useBookings()} test=${own} />
      <${Offline} asked=${useOffline()} test=${own} />
      <${Plot} name=${name} />
      ${mayAudit() && html`<p class="small"><a href=${address({ page: "use", of: name })}>Use in the last 30 days</a></p>`}
      <${Shares} seats=${seats} />
      ${seesNames() && html`<${Rules} name=${name} />`}
      ${seesFiles() && html`<${License} name=${name} />`}
    </div>
  </div>`;
}

function Held({ seats }) {
  const name = seats.feature;
  const search = (seesNames() && view.value.feature === name && view.value.user) || "";
  const nobody = unused(seats) === seats.deployed ? "Nobody: all seats are free." : "No program that is online.";
  return html`<div class="holders">
    <div class="title">
      <h3>Who has the seats</h3>
      ${
        seesNames()
          ? html`<input
              type="search"
              placeholder="Find a user or machine"
              aria-label=${`Find a user or machine that has seats of ${name}`}
              maxlength="100"
              value=${search}
              onInput=${(event) => adjust({ feature: name, user: event.target.value }, { typing: true })}
            />`
          : html`<small class="soft">Sign in to see names.</small>`
      }
    </div>
    <${Holders}
      asked=${useHolders(name, search)}
      feature=${name}
      label=${`Who has seats of ${name}`}
      none=${search ? `No name or machine has “${search}” in it.` : nobody}
    />
  </div>`;
}

const Fault = ({ status }) =>
  !["valid", "not_started"].includes(status) && html`, <span class="bad">${status.replaceAll("_", " ")}</span>`;

/** The license codes that the seats come from. */
function License({ name }) {
  const asked = useAsked("v1/license", ({ kind }) => kind === "license", {
    each: HOUR_MS,
    topic: pool.value.license.sequence,
  });
  const codes = asked.found?.codes.filter((code) => code.feature === name) ?? [];
  return html`<h3>
      License
      ${mayChange() && html`<button onClick=${askForLicense}>Renew or add</button>`}
    </h3>
    <ul class="codes">
      ${codes.map(
        (code) => html`<li key=${code.id}>
          ${count(code.count, "seat")} ${code.status === "not_started" && `from ${day(code.starts)} `}
          ${code.expires ? `until ${lastDay(code.expires)}` : "without end"}
          <${Fault} status=${code.status} />
          <small class="soft">from ${code.vendor}, ${code.id}</small>
        </li>`,
      )}
    </ul>
    <${Unread} asked=${asked} what="the license" />`;
}
