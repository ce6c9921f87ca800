// Alerts, planned work and advice. Each links to where it is fixed, by its topic and code, never by its text.

import { address } from "./address.js";
import { mayAudit, mayChange, seesFiles } from "./api.js";
import { askToSetClock } from "./changes.js";
import { html } from "./library.js";
import { askForLicense } from "./license.js";
import { pool } from "./state.js";
import { dated, quoted } from "./words.js";

const link = (text, to) => html`<a href=${address(to)}>${text}</a>`;
const server = ({ about }) => about && link(`Open ${about}`, { page: "servers", of: about });
const toBuy = () => mayAudit() && link("See how many to buy", { page: "use" });

/** Each topic that the servers know: its name for people, and the way for a line. */
export const TOPICS = new Map([
  ["servers", ["A server is down, drained, or joins", server]],
  ["files", ["A server's configuration, tokens or disk", server]],
  ["certificates", ["A certificate ends", server]],
  ["clocks", ["A clock is wrong", clock]],
  ["notices", ["A channel for notices fails", notices]],
  ["licenses", ["A license ends, or does not count", license]],
  ["seats", ["More seats are used than licensed", seats]],
  ["policy", ["The policy has a fault", policy]],
  ["full", ["Advice: full for long", () => toBuy() || link("Show the full features", { show: "full" })]],
  ["denials", ["Advice: denials rise", () => link("Show the denials", { show: "denied", sort: "denied" })]],
  ["overdraft", ["Advice: an overdraft is in use", () => toBuy() || link("Show the features", { sort: "used" })]],
  ["offline", ["Advice: offline while others lack seats", () => link("Show the offline seats", { show: "offline" })]],
]);

/** The pool's clock can only be set back, and only by that of the server that is asked. */
function clock(line) {
  const may = mayChange() && line.about === pool.value.server && line.code === "pool_clock_ahead" && line.fix;
  return may ? html`<button onClick=${() => askToSetClock(line.about)}>Set the clock</button>` : server(line);
}

function notices() {
  return mayChange() && link("Test the notices", { page: "settings" });
}

function license({ code }) {
  if (code === "restore_pending") return null;
  if (mayChange()) return html`<button onClick=${askForLicense}>Install or add</button>`;
  return link("Show the features", { sort: "ends" });
}

function seats({ about }) {
  if (about) return link(`Open ${about}`, { feature: about });
  return mayAudit() && link("Open the log", { page: "log" });
}

function policy({ params }) {
  return seesFiles() && link("Open the policy", { page: "policy", lines: params.line });
}

/** The pool's alerts, planned work and advice. Guests only get a line of text. */
export function concerns() {
  const { concerns: all = [], trouble = [] } = pool.value;
  if (!all.length) return trouble.map((text) => ({ text, kind: "" }));
  return all.map((line) => ({ ...line, kind: line.severity === "info" ? "advice" : "" }));
}

/** A list of some `concerns`; `leads` says which of them get their way. */
export const Concerns = ({ all, leads = () => true }) =>
  html`<ul class="trouble">
    ${all.map(
      (line) => html`<li class=${line.kind} key=${line.text}>
        ${quoted(dated(line.text))} ${leads(line) && TOPICS.get(line.topic)?.[1](line)}
      </li>`,
    )}
  </ul>`;
