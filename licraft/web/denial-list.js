// The list of denied requests: who was denied, why, and what would have prevented it.

import { Cards } from "./cards.js";
import { ClientName } from "./client-name.js";
import { countDenials } from "./denials.js";
import { capitalize, formatCount, formatQuotesIn, formatTime } from "./format.js";
import { html } from "./library.js";
import { describeSeats, needsSuffix } from "./products.js";

/** The reason for a denial. Prefers the optional `summary`, which omits the feature name. */
export const reasonOf = ({ summary, text, reason = "" }) => formatQuotesIn(summary || text || reason.replaceAll("_", " "));

/** The reason as a sentence. The full text is not capitalized, since it may start with a feature name. */
export function reasonSentence(denial) {
  const reason = reasonOf(denial);
  const startsWithProduct = denial.product && reason.startsWith(`${denial.product.feature} `);
  return (denial.text && !denial.summary) || startsWithProduct ? `Reason: ${reason}` : capitalize(reason);
}

/** List denials. Those of `feature` omit its name. */
export function DenialList({ all = [], feature = "" }) {
  // Repeated attempts by the same client share one card.
  const alike = Map.groupBy(all, (item) =>
    JSON.stringify([item.client?.user, item.client?.host, describeSeats(item), needsSuffix(item), item.reason]),
  );
  const cards = [...alike.values()].map((some) => ({ ...some[0], before: countDenials(some) - 1 }));
  const card = (
    item,
  ) => html`<${ClientName} client=${item.client} /> requested ${describeSeats(item, item.feature !== feature)}${needsSuffix(item)} at${" "}
    ${formatTime(item.time)}${item.before > 0 && ` (${formatCount(item.before, "earlier attempt")})`}
    <p>${reasonSentence(item)}.${item.help && ` Possible fix: ${formatQuotesIn(item.help)}.`}</p>`;
  return html`<${Cards} title="Denied today" kind="denied" all=${cards} card=${card} />`;
}
