// The latest check for each vendor's license updates, and the codes that wait for an administrator.

import { secondsSince } from "./clock.js";
import { formatDuration, formatTime } from "./format.js";
import { html } from "./library.js";
import { pool } from "./state.js";

export function LicenseUpdates() {
  const { license_updates: vendors = [] } = pool.value;
  if (!vendors.length) return null;
  return html`<h3>License updates</h3>
    <ul class="lines">${vendors.map((vendor) => html`<${VendorLines} key=${vendor.vendor} ...${vendor} />`)}</ul>`;
}

function VendorLines({ url, checked_at: checkedAt, error, note, held }) {
  const source = url.replace(/^\w+:\/\/|\/[^/]*$/g, "");
  const checked = checkedAt
    ? html`checked <time datetime=${checkedAt} title=${formatTime(checkedAt, { withYear: true })}>${formatDuration(secondsSince(checkedAt))} ago</time>`
    : "never fetched";
  return html`<li><span><bdi>${source}</bdi>: ${checked}</span></li>
    ${error && html`<li><span class="wait">The last attempt failed: ${error}.</span></li>`}
    ${!error && note && html`<li><span class="soft">Note: ${note}.</span></li>`}
    ${held.map(
      ({ feature, reason, rejected }) => html`<li><span class="wait">${rejected ? "Rejected" : "Held"} for <bdi>${feature}</bdi>: <bdi>${reason}</bdi>.</span></li>`,
    )}
    ${held.some(({ rejected }) => !rejected) && html`<li><span>To install what is held, run <code>licraft license refresh --accept</code>.</span></li>`}`;
}
