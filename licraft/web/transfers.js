// Recent transfers of seats between servers, each with its source, target and reason.

import { formatCount, formatTime } from "./format.js";
import { html } from "./library.js";
import { loadIfAvailable, LoadStatus, useResource } from "./polling.js";
import { ShortList } from "./short-list.js";
import { unitOf } from "./state.js";

const INITIAL_TRANSFERS = 8;
const EVENT_KINDS = ["borrowed", "transferred", "moved", "adopted"];

export const useTransfers = () => useResource("v1/transfers", ({ kind }) => EVENT_KINDS.includes(kind), { load: loadIfAvailable });

export function Transfers({ resource }) {
  if (resource.result === null) return null;
  return html`<section class="box transfers" aria-labelledby="transfers">
    <h2 id="transfers">Recent transfers</h2>
    <${LoadStatus} resource=${resource} what="the transfers" />
    ${
      resource.result &&
      html`<${ShortList}
        all=${resource.result.transfers}
        initial=${INITIAL_TRANSFERS}
        item=${(transfer) => html`<${Transfer} ...${transfer} />`}
        none="No seats have moved recently. A server borrows seats when its use passes the threshold."
      />`
    }
  </section>`;
}

const Place = ({ server }) => (server ? html`<b>${server}</b>` : "the free pool");

const Transfer = ({ time, feature, count, source, target, why }) =>
  html`<time class="soft" datetime=${time}>${formatTime(time, { seconds: true })}</time>
    <div>
      <p>${formatCount(count, unitOf(feature))} of <b>${feature}</b> from <${Place} server=${source} /> to <${Place} server=${target} /></p>
      <p class="soft">${why}</p>
    </div>`;
