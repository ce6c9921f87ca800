// Who was denied, why, and what would have helped.

import { Cards } from "./cards.js";
import { times } from "./denials.js";
import { html } from "./library.js";
import { Who } from "./who.js";
import { count, moment, quoted, sentence } from "./words.js";

/** The reason of a denial, without the name of its feature, and without the contact: the page names it. */
export const reasonOf = ({ text, reason, feature }) =>
  text
    ? quoted(text.replace(`${feature}: `, "").replace(/; ask: .*/s, ""))
    : (reason ?? "").replaceAll("_", " ");

/** The remedy without its advice for the command line. */
const helpOf = ({ help }) => quoted(help.replace(/: `licraft [^`]*` has them$|, as `licraft [^`]*` does/, ""));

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
    <p>${sentence(reasonOf(one))}.${one.help && ` Would have helped: ${helpOf(one)}.`}</p>`;
  return html`<${Cards} title="Denied today" kind="denied" all=${cards} card=${card} />`;
}
