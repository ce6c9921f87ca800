// Who waits for seats of a feature, in the order in which they are served.

import { mayChange, seesNames } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { Cards } from "./cards.js";
import { askToServeFirst } from "./changes.js";
import { age } from "./clock.js";
import { useGuess } from "./guess.js";
import { html } from "./library.js";
import { competes, waitReason } from "./wait-reasons.js";
import { Who } from "./who.js";
import { count, listed, seatsOf, span } from "./words.js";

/** Who gives up tells nobody, and may have been the next one. */
const EACH_MS = 2000;
const KINDS = ["waiting", "granted", "denied", "administration"];

/** The queue of a feature, or of all. */
export const useQueue = (feature) =>
  useAsked(
    `v1/queue?${new URLSearchParams(feature ? { feature } : {})}`,
    ({ kind }) => KINDS.includes(kind),
    { each: EACH_MS },
  );

/** The seats that the requests of a queue compete for, up to a place. */
export const seatsUpTo = ({ waiting }, place) =>
  seatsOf(waiting.filter((one) => one.place <= place && competes(one)));

export function Waiting({ name }) {
  const asked = useQueue(name);
  const { total, silent = [] } = asked.found ?? {};
  return html`${total > 0 && html`<${Queue} name=${name} queue=${asked.found} />`}
    ${silent.length > 0 && html`<p class="wait small">The queue at ${listed(silent)} is not known.</p>`}
    <${Unread} asked=${asked} what="the queue" quiet />`;
}

function Queue({ name, queue }) {
  const guess = useGuess(name, queue);
  const left = (one) => {
    const { brief } = guess(seatsUpTo(queue, one.place));
    return competes(one) && brief && html`<p>${brief}</p>`;
  };
  const next = queue.waiting.find(competes);
  const { brief, note } = guess(next?.count ?? 0);
  return html`<${Waiters} all=${queue.waiting} total=${queue.total} left=${left} />
    ${next && html`<p class="soft small">${note}${!brief && seesNames() && " “Ask” sends a holder a note."}</p>`}`;
}

/** `left` adds the rest of a request's wait to its card. */
export function Waiters({ all, total, left, withFeature = false }) {
  const card = (one) => html`<div>
      ${one.place}. <${Who} client=${one.client} /> for ${count(one.count, "seat")}${withFeature && ` of ${one.feature}`},${" "}
      ${span(age(one.since))} (${waitReason(one)})${left?.(one)}
    </div>
    ${
      mayChange() &&
      one.place > 1 &&
      html`<button aria-label=${`Serve ${one.client.user || "this program"} first`} onClick=${() => askToServeFirst(one)}>
        First
      </button>`
    }`;
  return html`<${Cards} title="Waiting" kind="waits" all=${all} total=${total} card=${card} />`;
}
