// Leads from a line of trouble or advice to the place where it is mended.

import { address } from "./address.js";
import { mayAudit, mayChange, seesFiles } from "./api.js";
import { askToSetClock } from "./changes.js";
import { html } from "./library.js";
import { askForLicense } from "./license.js";
import { names, pool } from "./state.js";

const link = (text, to) => html`<a href=${address(to)}>${text}</a>`;
const button = (text, act) => mayChange() && html`<button onClick=${act}>${text}</button>`;

/** A line's words, and the way for it. The first way that this role may go counts. */
const WAYS = [
  [
    /^policy \d+(?:, line (\d+))?/,
    ([, lines]) => seesFiles() && link("Open the policy", { page: "policy", lines }),
  ],
  [/set-clock/, () => button("Set the clock", () => askToSetClock(pool.value.server))],
  [/not told of trouble/, () => mayAudit() && link("Test the notices", { page: "settings" })],
  [
    /^(full for long|overdraft in use):/,
    () => mayAudit() && link("See how many to buy", { page: "use" }),
  ],
  [/^full for long:/, () => link("Show the full features", { show: "full" })],
  [/^denials rise:/, () => link("Show the denials", { show: "denied", sort: "denied" })],
  [/^offline while/, () => link("Show the offline seats", { show: "offline" })],
  [/of (\S+) may be used beyond/, ([, feature]) => link(`Open ${feature}`, { feature })],
  [/goes on from its state/, () => mayAudit() && link("Open the log", { page: "log" })],
  [
    /\): expires |vendor|no license|license file|: .*\b(license|codes?)\b/,
    () => button("Install or add", askForLicense),
  ],
];

export function Mend({ line }) {
  for (const [words, way] of WAYS) {
    const match = words.exec(line);
    const found = match && way(match);
    if (found) return found;
  }
  // Any other line leads to the first server or feature that it names.
  const servers = pool.value.servers.map(({ name }) => name);
  for (const word of line.split(/[\s,:;]+|'s\b/)) {
    if (servers.includes(word)) return link(`Open ${word}`, { find: word });
    if (names.value.includes(word)) return link(`Open ${word}`, { feature: word });
  }
  return null;
}
