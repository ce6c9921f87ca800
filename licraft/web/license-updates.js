// The latest check for each vendor's license updates, and the codes that wait for an administrator.

import { apiRequest, canChange } from "./api.js";
import { secondsSince } from "./clock.js";
import { ChangeForm, openDialog, usePreview } from "./dialog.js";
import { capitalize, formatCount, formatDatesIn, formatDuration, formatQuotesIn, formatTime } from "./format.js";
import { html, useState } from "./library.js";
import { LicenseChanges } from "./license-dialog.js";
import { pool } from "./state.js";
import { showToast } from "./toast.js";

/** A server allows a download 60 s. */
const TIMEOUT_MS = 90_000;

const post = (vendor, action, options) => apiRequest(`v1/license/updates/${encodeURIComponent(vendor)}/${action}`, { method: "POST", ...options, timeoutMs: TIMEOUT_MS });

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
    ${canChange() && waiting.length > 0 && html`<li><button onClick=${() => openDialog(() => html`<${AcceptDialog} vendor=${vendor} />`)}>Accept the held update</button></li>`}`;
}

function CheckButton({ vendor }) {
  const [busy, setBusy] = useState(false);
  const check = async () => {
    setBusy(true);
    try {
      const { added, held, note } = await post(vendor, "refresh");
      const outcomes = [
        added.length > 0 && `Installed ${formatCount(added.length, "new code")}.`,
        held.some(({ rejected }) => !rejected) && "An update is held.",
        held.some(({ rejected }) => rejected) && "An update was rejected.",
        note && `${capitalize(note)}.`,
      ];
      showToast({ message: outcomes.filter(Boolean).join(" ") || "The license is up to date." });
    } catch (error) {
      showToast({ message: formatQuotesIn(error.message), bad: true });
    }
    setBusy(false);
  };
  return html`<button class="end" aria-disabled=${busy} onClick=${busy ? null : check}>${busy ? "Checking…" : "Check now"}</button>`;
}

function AcceptDialog({ vendor }) {
  const held = pool.value.license_updates?.find((each) => each.vendor === vendor)?.held.filter(({ rejected }) => !rejected) ?? [];
  const body = JSON.stringify({ codes: held.flatMap(({ codes }) => codes) });
  // Another server may have fetched the update.
  const load = (action) => post(vendor, action, { body }).catch(() => post(vendor, "refresh").then(() => post(vendor, action, { body })));
  const preview = usePreview(held.length > 0 && "preview", body, load);
  const { result } = preview;
  const onConfirm = async () => ({ message: `Installed ${formatCount((await post(vendor, "accept", { body, basedOn: result })).added.length, "code")}.` });
  const reasons = held.map(({ feature, reason }) => `${feature}: ${reason}`).filter((reason) => !result?.lines.some((line) => line.startsWith(reason)));
  return html`<${ChangeForm} title="Accept the held update?" submitLabel="Install" dangerous preview=${preview} refusal=${!held.length && "No update is held anymore."} onConfirm=${onConfirm}>
    <${LicenseChanges} preview=${result && { ...result, lines: [...reasons, ...result.lines] }} />
    ${result && !result.added?.some((code) => code.cancels) && html`<p>You can roll the license back afterward.</p>`}
  <//>`;
}
