// Who waits for seats of a feature, in the order in which they are served.

import { mayChange } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { Cards } from "./cards.js";
import { askToServeFirst } from "./changes.js";
import { age } from "./clock.js";
import { html } from "./library.js";
import { Who } from "./who.js";
import { count, listed, span } from "./words.js";

/** Who gives up tells nobody, and may have been the next one. */
const EACH_MS = 2000;
/** A wait is unusual if it is this much longer than twice the usual one. */
const SLACK_S = 60;
const KINDS = ["waiting", "granted", "denied", "administration"];

/** The queue of a feature, or of all. */
export const useQueue = (feature) =>
  useAsked(
    `v1/queue?${new URLSearchParams(feature ? { feature } : {})}`,
    ({ kind }) => KINDS.includes(kind),
    { each: EACH_MS },
  );

/** How long others have waited for a feature, in a sentence, unless the queue belies that. */
export function usually({ usual, waiting }, name) {
  if (!Object.hasOwn(usual, name)) return "No wait has ended of late, so there is no estimate.";
  const slow = (one) => one.feature === name && age(one.since) > 2 * usual[name] + SLACK_S;
  return waiting.some(slow)
    ? `The queue is slower than the usual ${span(usual[name])}, so there is no estimate.`
    : `Others have waited ${span(usual[name])} of late.`;
}

export function Waiting({ name }) {
  const asked = useQueue(name);
  const { waiting = [], total, silent = [] } = asked.found ?? {};
  return html`<${Waiters} all=${waiting} total=${total} />
    ${total > 0 && html`<p class="soft small">${usually(asked.found, name)}</p>`}
    ${silent.length > 0 && html`<p class="wait small">The queue at ${listed(silent)} is not known.</p>`}
    <${Unread} asked=${asked} what="the queue" quiet />`;
}

export function Waiters({ all, total, withFeature = false }) {
  const card = (one) => html`<div>
      ${one.place}. <${Who} client=${one.client} /> for ${count(one.count, "seat")}${withFeature && ` of ${one.feature}`},${" "}
      ${span(age(one.since))}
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
