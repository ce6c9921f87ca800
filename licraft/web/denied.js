// Who was denied, why, and what would have helped.

import { Cards } from "./cards.js";
import { times } from "./denials.js";
import { html } from "./library.js";
import { Who } from "./who.js";
import { count, moment, quoted, sentence } from "./words.js";

/** The reason of a denial. The `summary` does not repeat the feature's name; not every denial has one. */
export const reasonOf = ({ summary, text, reason = "" }) => quoted(summary || text || reason.replaceAll("_", " "));

/** A reason as a sentence. A full text may begin with a feature's name, which keeps its case. */
export const reasonSentence = (denial) =>
  denial.text && !denial.summary ? `Reason: ${reasonOf(denial)}` : sentence(reasonOf(denial));

export function Denied({ all = [], withFeature = false }) {
  // Somebody who tries again and again is one card.
  const alike = Map.groupBy(all, ({ client, feature, count, reason }) =>
    JSON.stringify([client?.user, client?.host, feature, count, reason]),
  );
  const cards = [...alike.values()].map((some) => ({ ...some[0], before: times(some) - 1 }));
  const card = (
    one,
  ) => html`<${Who} client=${one.client} /> wanted ${count(one.count, "seat")}${withFeature && ` of ${one.feature}`} at${" "}
    ${moment(one.time)}${one.before > 0 && `, and ${one.before === 1 ? "once" : `${one.before} times`} before`}
    <p>${reasonSentence(one)}.${one.help && ` Would have helped: ${quoted(one.help)}.`}</p>`;
  return html`<${Cards} title="Denied today" kind="denied" all=${cards} card=${card} />`;
}
