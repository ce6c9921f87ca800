// The latest check for each vendor's license updates, and the codes that wait for an administrator.

import { apiRequest, canChange } from "./api.js";
import { secondsSince } from "./clock.js";
import { ChangeForm, openDialog } from "./dialog.js";
import { formatCount, formatDatesIn, formatDuration, formatQuotesIn, formatTime } from "./format.js";
import { html, useState } from "./library.js";
import { pool } from "./state.js";
import { showToast } from "./toast.js";

/** A server allows a download 60 s. */
const TIMEOUT_MS = 90_000;

const post = (vendor, action, body) => apiRequest(`v1/license/updates/${encodeURIComponent(vendor)}/${action}`, { method: "POST", body, timeoutMs: TIMEOUT_MS });

export function LicenseUpdates({ heading = "h3" }) {
  const { license_updates: vendors = [] } = pool.value;
  if (!vendors.length) return null;
  return html`<${heading}>License updates<//>
    <ul class="lines">${vendors.map((vendor) => html`<${VendorLines} key=${vendor.vendor} ...${vendor} />`)}</ul>`;
}

function VendorLines({ vendor, url, checked_at: checkedAt, error, note, held }) {
  const source = url.replace(/^\w+:\/\/|\/[^/]*$/g, "");
  const waiting = held.filter(({ rejected }) => !rejected);
  const checked = checkedAt
    ? html`checked <time datetime=${checkedAt} title=${formatTime(checkedAt, { withYear: true })}>${formatDuration(secondsSince(checkedAt))} ago</time>`
    : "never fetched";
  return html`<li><span><bdi>${source}</bdi>: ${checked}</span>${canChange() && html`<${CheckButton} vendor=${vendor} />`}</li>
    ${error && html`<li><span class="wait">The last attempt failed: ${formatQuotesIn(error)}.</span></li>`}
    ${!error && note && html`<li><span class="soft">Note: ${note}.</span></li>`}
    ${held.map(
      ({ feature, reason, rejected }) => html`<li><span class="wait">${rejected ? "Rejected" : "Held"} for <bdi>${feature}</bdi>: <bdi>${formatDatesIn(reason)}</bdi>.</span></li>`,
    )}
    ${canChange() && waiting.length > 0 && html`<li><button onClick=${() => confirmAccept(vendor, waiting)}>Accept the held update</button></li>`}`;
}

function CheckButton({ vendor }) {
  const [busy, setBusy] = useState(false);
  const check = async () => {
    setBusy(true);
    try {
      const { added, held } = await post(vendor, "refresh");
      showToast({ message: added.length ? `Installed ${formatCount(added.length, "new code")}.` : held.length ? "An update is held." : "The license is up to date." });
    } catch (error) {
      showToast({ message: formatQuotesIn(error.message), bad: true });
    }
    setBusy(false);
  };
  return html`<button class="end" aria-disabled=${busy} onClick=${busy ? null : check}>${busy ? "Checking…" : "Check now"}</button>`;
}

function confirmAccept(vendor, held) {
  const accept = () => post(vendor, "accept", { codes: held.flatMap(({ codes }) => codes) });
  const onConfirm = async () => {
    const { added } = await accept().catch(async (error) => {
      if (error.status !== 422) throw error;
      await post(vendor, "refresh"); // Another server may have fetched the update.
      return accept();
    });
    return { message: `Installed ${formatCount(added.length, "code")}.` };
  };
  openDialog(
    () => html`<${ChangeForm} title="Accept the held update?" submitLabel="Install" dangerous onConfirm=${onConfirm}>
      <ul class="losses bad">${held.map(({ feature, reason }) => html`<li><bdi>${feature}</bdi>: <bdi>${formatDatesIn(reason)}</bdi></li>`)}</ul>
      <p>You can roll the license back afterward.</p>
    <//>`,
  );
}
