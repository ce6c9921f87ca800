// Alerts, planned work and advice. Each links to where it can be fixed, based on its topic and code,
// never on its text.

import { confirmSetClock } from "./set-clock.js";
import { canAudit, canChange, canSeeLicenseAndPolicy } from "./api.js";
import { formatDatesIn, formatQuotesIn } from "./format.js";
import { html } from "./library.js";
import { openLicenseDialog } from "./license-dialog.js";
import { viewUrl } from "./router.js";
import { pool } from "./state.js";
import { openRequestDialog } from "./vendor-files.js";

const link = (text, to) => html`<a href=${viewUrl(to)}>${text}</a>`;
const serverLink = ({ about }) => about && link(`Open ${about}`, { page: "servers", of: about });
const usageLink = () => canAudit() && !pool.value.site && link("See how many to buy", { page: "use" });

/** For each alert topic: its label, and a function that returns the link or button for an alert. */
export const TOPICS = new Map([
  ["servers", ["Server down, draining or joining", serverLink]],
  ["files", ["Configuration, token or disk problem", serverLink]],
  ["certificates", ["Certificate expiring", serverLink]],
  ["clocks", ["Incorrect clock", clockAction]],
  ["notices", ["Notification channel failing", notificationsLink]],
  ["licenses", ["License expiring or invalid", licenseAction]],
  ["seats", ["Seats or named users over the limit", seatsLink]],
  ["policy", ["Policy problem", policyLink]],
  ["full", ["Advice: feature often full", () => usageLink() || link("Show full features", { show: "full" })]],
  ["denials", ["Advice: denials rising", () => link("Show denials", { show: "denied", sort: "denied" })]],
  ["overdraft", ["Advice: overdraft in use", () => usageLink() || link("Show features", { sort: "used" })]],
  ["offline", ["Advice: seats offline during a shortage", () => link("Show offline seats", { show: "offline" })]],
]);

/** The pool clock can only be set back, and only to the clock of the connected server. */
function clockAction(alert) {
  const may = canChange() && alert.about === pool.value.server && alert.code === "pool_clock_ahead" && alert.fix;
  return may ? html`<button onClick=${() => confirmSetClock(alert.about)}>Set the clock</button>` : serverLink(alert);
}

function notificationsLink() {
  return canChange() && link("Test notifications", { page: "settings" });
}

function licenseAction({ code, params }) {
  if (code === "license_update_held" || code === "license_updates_failing") return null;
  if (code === "restore_pending" || (code === "no_usable_seats" && params.causes !== "unlicensed")) return null;
  const needsRequest = code === "proof_failed" || params?.status === "other_pool";
  if (needsRequest && canAudit() && !pool.value.site) return html`<button onClick=${openRequestDialog}>Get the request</button>`;
  if (canChange() && !pool.value.site) return html`<button onClick=${openLicenseDialog}>Install license</button>`;
  return link("Show features", { sort: "ends" });
}

function seatsLink({ about }) {
  if (about) return link(`Open ${about}`, { feature: about });
  return canAudit() && link("Open the audit log", { page: "log" });
}

/** Whether an alert is about a site or the parent pool. Such alerts have the topic `servers` or `seats`. */
export const isAboutSites = ({ code = "" }) => /^(site_|parent_|more_sites$)/.test(code);

function sitesLink({ about }) {
  if (pool.value.site) return link("Show the connection", { page: "sites" });
  return link(about ? `Open ${about}` : "Show sites", { page: "sites", of: about });
}

function policyLink({ params }) {
  return canSeeLicenseAndPolicy() && link("Open the policy", { page: "policy", lines: params.line });
}

/** Return the pool's alerts, planned work and advice, most severe first. Guests get only a generic line of text. */
export function currentAlerts() {
  const { concerns: all = [], trouble = [] } = pool.value;
  if (!all.length) return trouble.map((text) => ({ text, kind: "" }));
  const rank = ({ severity = "warning" }) => ["critical", "warning", "info"].indexOf(severity);
  return all.toSorted((a, b) => rank(a) - rank(b)).map((alert) => ({ ...alert, kind: { info: "advice", critical: "critical" }[alert.severity] ?? "" }));
}

/** Render a list of alerts. `showAction` decides which alerts get their link or button. */
export const AlertList = ({ all, showAction = () => true }) =>
  html`<ul class="trouble">
    ${all.map(
      (alert) => html`<li class=${alert.kind} key=${alert.text}>
        ${formatQuotesIn(formatDatesIn(alert.text))} ${showAction(alert) && (isAboutSites(alert) ? sitesLink(alert) : TOPICS.get(alert.topic)?.[1](alert))}
      </li>`,
    )}
  </ul>`;
