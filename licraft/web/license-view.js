// The License view: what the pool is licensed for, the next renewal, updates and earlier installations.

import { canAudit, canChange } from "./api.js";
import { actionText, actorText } from "./audit-log.js";
import { now } from "./clock.js";
import { formatCount, formatDate, formatExpiry, formatList, formatTime } from "./format.js";
import { html, useMemo } from "./library.js";
import { openLicenseDialog, openRollbackDialog } from "./license-dialog.js";
import { LicenseUpdates } from "./license-updates.js";
import { LoadStatus, useResource } from "./polling.js";
import { describeCode, formatPrice } from "./products.js";
import { updateView, view, viewUrl } from "./router.js";
import { features, pool } from "./state.js";
import { Table } from "./table.js";
import { VendorFiles } from "./vendor-files.js";

const DAY_MS = 86_400_000;
const POLL_MS = 60_000;
const MAX_HISTORY = 20;
/** Sorts after every date. */
const NEVER = "9999-99-99";
const STATUSES = {
  valid: "Valid",
  not_started: "Starts later",
  expired: "Expired",
  superseded: "Replaced",
  canceled: "Canceled",
  other_pool: "For another pool",
  bad_signature: "Vendor not trusted",
};

const STATUS_CLASSES = { valid: "", not_started: "", superseded: "soft", expired: "soft", canceled: "soft" };

const column = (title, value, text, kind = "") => ({ title, kind, value, cell: text });

const Day = ({ day }) => html`<time datetime=${day}>${formatDate(day)}</time>`;

/** A key has no name, but the address of its updates usually shows whose it is. */
function describeVendor(fingerprint) {
  const url = pool.value.license_updates?.find(({ vendor }) => vendor === fingerprint)?.url;
  return url ? `${url.split("/")[2]} (${fingerprint})` : fingerprint;
}

const COLUMNS = [
  column("Feature", (code) => code.feature, (code) => html`<b><bdi>${code.feature}</bdi></b>`, "wraps"),
  column("Seats", (code) => code.count, (code) => (code.paid_with ? formatPrice(code) : describeCode(code, false)), "wraps"),
  column("Versions", (code) => code.version ?? NEVER, (code) => (code.version ? `up to ${code.version}` : !code.cancels && "all versions")),
  column("From", (code) => code.starts ?? "", (code) => code.starts && html`<${Day} day=${code.starts} />`, "from"),
  column("Until", (code) => code.expires ?? NEVER, (code) => (code.expires ? html`<${Day} day=${code.expires} />` : !code.cancels && "no expiration"), "until"),
  column("Status", (code) => code.status, ({ status }) => html`<span class=${STATUS_CLASSES[status] ?? "bad"}>${STATUSES[status] ?? status}</span>`),
  column("Vendor", (code) => code.vendor, (code) => html`<bdi class="soft" title=${`License code ${code.id}`}>${describeVendor(code.vendor)}</bdi>`, "vendor wraps"),
];

export function LicenseView() {
  const { license, site } = pool.value;
  const resource = useResource("v1/license", ({ kind }) => kind === "license", { intervalMs: POLL_MS });
  const { result } = resource;
  const rows = useMemo(() => result?.codes.toSorted((a, b) => (a.starts ?? "").localeCompare(b.starts ?? "")), [result]);
  if (site) {
    return html`<h1 class="heading">License</h1>
      <p>This site has no license of its own. It <a href=${viewUrl({ page: "sites" })}>leases its seats</a> from its parent pool.</p>`;
  }
  return html`<div class="heading license-heading">
      <h1>License</h1>
      ${canChange() && html`<button class="main" onClick=${openLicenseDialog}>Install license</button>`}
    </div>
    <section class="box everybody">
      <${LoadStatus} resource=${resource} what="the license" />
      ${
        rows?.length > 0 &&
        html`<p class="renewal"><${NextRenewal} codes=${rows} /></p>
          <${Table} label="Licensed features" kind="codes" columns=${COLUMNS} rows=${rows} whole sort=${view.value.by || "feature"} onSort=${(by) => updateView({ by }, { typing: true })} />`
      }
      ${rows?.length === 0 && html`<p class="nothing">No license is installed. Send your vendor the license request.</p>`}
    </section>
    ${pool.value.license_updates?.length > 0 && html`<section class="box side"><${LicenseUpdates} heading="h2" /></section>`}
    ${canAudit() && license.sequence > 0 && html`<section class="box side"><${History} /></section>`}
    ${canAudit() && html`<section class="box side"><h2>For your vendor</h2><ul class="lines"><${VendorFiles} /></ul></section>`}`;
}

/** The first day on which seats or a product end. The servers' dates already include installed renewals. */
function NextRenewal({ codes }) {
  const licensed = new Set(codes.filter(({ status }) => status === "valid").map((code) => code.feature));
  if (!licensed.size) return html`<b class="bad">No license code is valid today.</b>`;
  const ends = features.value
    .flatMap((seats) => [{ name: seats.feature, expires: seats.expires }, ...(seats.products ?? [])])
    .filter(({ name, expires }) => expires && licensed.has(name));
  if (!ends.length) return "No renewal is needed: the license does not expire.";
  const [day] = ends.map(({ expires }) => expires).toSorted();
  const names = [...new Set(ends.filter(({ expires }) => expires === day).map(({ name }) => name))];
  const days = Math.max(0, Math.ceil((Date.parse(day) - now()) / DAY_MS));
  return html`<b>Next renewal:</b> <bdi>${formatList(names)}</bdi>, by ${formatExpiry(day)} (${days ? `in ${formatCount(days, "day")}` : "today"})`;
}

function History() {
  const resource = useResource("v1/audit", ({ kind }) => kind === "license" || kind === "administration", { intervalMs: POLL_MS });
  const records = (resource.result?.records ?? [])
    .filter(({ change }) => change?.action === "install_license" && change.effect === "done")
    .toSorted((a, b) => b.number - a.number);
  const { sequence } = pool.value.license;
  return html`<h2>History ${canChange() && sequence > 1 && html`<button onClick=${openRollbackDialog}>Roll back</button>`}</h2>
    <${LoadStatus} resource=${resource} what="the history" />
    <ul class="lines license-history">
      ${records.slice(0, MAX_HISTORY).map(
        (record) => html`<li key=${record.number}>
          <time datetime=${record.time}>${formatTime(record.time, { withYear: true })}</time>
          <span>${actionText(record)} <bdi class="soft">${actorText(record)}</bdi></span>
        </li>`,
      )}
      ${resource.result && !records.length && html`<li class="soft">License file ${sequence} is older than the audit log's recent records.</li>`}
    </ul>`;
}
