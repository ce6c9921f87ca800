// Below the features: the servers, the license file, borrows, and what happens.

import { address, view } from "./address.js";
import { mayAudit, mayChange } from "./api.js";
import { eventText } from "./audit.js";
import { askToDrain } from "./changes.js";
import { isHeard } from "./headline.js";
import { html } from "./library.js";
import { askForLicense } from "./license.js";
import { features, granting, pool } from "./state.js";
import { crowded, events, live, sparing } from "./stream.js";
import { placeOf } from "./wait-reasons.js";
import { lingers, Who } from "./who.js";
import { count, dated, figure, moment, quoted } from "./words.js";

const SHOWN = 15;
const BORROWS = 8;

export function Servers() {
  const { servers, license } = pool.value;
  return html`<section aria-labelledby="servers">
    <h3 id="servers">Servers</h3>
    <${ServerList} all=${servers} />
    <${Borrows} />
    <h3>License</h3>
    <ul class="lines">
      <li>
        ${license.sequence ? `License file ${license.sequence}` : "No license is installed"}
        ${mayChange() && html`<button class="end" onClick=${askForLicense}>Install or add</button>`}
      </li>
    </ul>
  </section>`;
}

export const ServerList = ({ all }) =>
  html`<ul class="lines servers">
    ${all.map(
      (server) => html`<li key=${server.name}>
        <a href=${address({ page: "servers", of: server.name })}><b>${server.name}</b></a>
        <${State} server=${server} />
        <span class="soft end">${figure(server.in_use)} of ${figure(server.allocated)} in use</span>
        ${mayChange() && granting.value && ["up", "draining"].includes(server.state) && html`<${Drain} server=${server} />`}
      </li>`,
    )}
  </ul>`;

function State({ server }) {
  const { state, name } = server;
  if (state === "down") return html`<span class="bad">down</span>`;
  if (!isHeard(server)) return html`<span class="bad">not heard</span>`;
  if (state !== "up") return html`<span class="wait">${state}</span>`;
  return name === pool.value.leader && html`<span class="soft">leads</span>`;
}

function Drain({ server }) {
  const does = server.state === "up" ? "Drain" : "Undrain";
  return html`<button onClick=${() => askToDrain(server)} aria-label=${`${does} ${server.name}`}>
    ${does}
  </button>`;
}

/** The borrows that still lack seats. */
function Borrows() {
  const open = features.value.flatMap((seats) =>
    seats.borrowing.open.map((borrow) => ({ ...borrow, feature: seats.feature })),
  );
  if (!open.length) return null;
  return html`<h3>Borrowing${open.length > BORROWS && `: ${BORROWS} of ${figure(open.length)}`}</h3>
    <ul class="lines">
      ${open.slice(0, BORROWS).map(
        (borrow) => html`<li key=${borrow.id + borrow.feature}>
          <span>
            ${borrow.server} lacks ${count(borrow.want, "seat")} of${" "}<b>${borrow.feature}</b>
          </span>
          <span class="soft end">
            ${borrow.source ? "asks the others" : "waits for one to come back"}
          </span>
        </li>`,
      )}
    </ul>`;
}

/** The audit record of a revoked checkout repeats the `revoked` event. */
const isRevocation = (change) => change?.action === "remove_authorization" && change.effect === "done";

const matters = ({ kind, checkout = "", change }) => kind !== "refused" && !lingers(checkout) && !isRevocation(change);

function whyNone() {
  if (crowded.value)
    return "Too many are watching at this server. The seats above are read anew each few seconds.";
  return live.value ? "Nothing yet." : "Nothing is heard.";
}

export function Events() {
  const found = events.value.filter(matters).slice(0, SHOWN);
  return html`<section aria-labelledby="events">
    <h3 id="events">What happens</h3>
    <ul class="lines events">
      ${found.map(
        (event) => html`<li key=${event.id}>
          <time datetime=${event.time}>${moment(event.time, { seconds: true })}</time>
          <span><${Told} event=${event} /></span>
        </li>`,
      )}
      ${!found.length && html`<li class="soft">${whyNone()}</li>`}
    </ul>
    ${
      sparing.value &&
      html`<p class="soft">
        Checkouts are too many to show.${" "}
        <button onClick=${() => (sparing.value = false)}>Show them</button>
      </p>`
    }
    ${mayAudit() && html`<p class="small"><a href=${address({ page: "use", span: "yesterday" })}>Yesterday's denials</a></p>`}
    ${!view.value.wall && html`<p class="small unprinted"><a href=${address({ wall: 1 })}>The view for a screen on the wall</a></p>`}
  </section>`;
}

const DID = {
  granted: "took",
  returned: "gave back",
  expired: "was not heard any more, and lost",
  revoked: "had to give back",
  waiting: "waits for",
  denied: "was denied",
};

const ENDED_BY = { released: "released", time_limit: "reached the time limit, and lost" };

/** One event in words: what people did, or what the server says. */
function Told({ event }) {
  const did = (event.kind === "revoked" && ENDED_BY[event.reason]) || DID[event.kind];
  if (event.kind === "missed") return `${event.count} events are missing here`;
  if (event.kind === "offline" && !event.text) return html`The offline seats of <b>${event.feature}</b> have changed`;
  if (!did || !event.feature) return html`<bdi>${quoted(dated(eventText(event)))}</bdi>`;
  const what = `${did} ${count(event.count, "seat")} of`;
  return html`<${Who} client=${event.client} /> ${what} <b>${event.feature}</b>${event.kind === "waiting" && placeOf(event)}`;
}
