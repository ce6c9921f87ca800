// The checklist of a new pool. The server decides which steps remain.

import { canChange } from "./api.js";
import { ConnectDesktops, DownloadButton } from "./desktops.js";
import { html, signal } from "./library.js";
import { openLicenseDialog } from "./license-dialog.js";
import { view } from "./router.js";
import { pool } from "./state.js";
import { downloadRequest } from "./vendor-files.js";

/** The server cannot know whether the request was sent, so a download only moves the highlight. */
const hasRequest = signal(false);

async function download() {
  const outcome = await downloadRequest();
  hasRequest.value = true;
  return outcome;
}

const SendRequest = ({ main }) =>
  html`<p>Email this file to your software vendor. It identifies this pool, and contains no secrets.</p>
    <${DownloadButton} download=${download} main=${main}>Download request<//>`;

const InstallLicense = ({ main }) =>
  html`<p>Your vendor replies with a license file or license codes.</p>
    <p><button class=${main ? "main" : ""} onClick=${openLicenseDialog}>Choose or paste the license</button></p>`;

const STEPS = [
  ["send_request", "Send the request to your vendor", SendRequest],
  ["install_license", "Install the license", InstallLicense],
  ["connect_desktops", "Connect the desktops", ConnectDesktops],
];

export function SetupChecklist() {
  const remaining = (pool.value.next_steps ?? []).map(({ code }) => code);
  if (!remaining.length || !canChange() || view.value.wall) return null;
  const current = remaining.find((code) => !(code === "send_request" && hasRequest.value));
  const steps = STEPS.filter(([code]) => remaining.includes(code) || !(pool.value.site || code === "connect_desktops"));
  return html`<section class="box checklist" aria-labelledby="checklist">
    <h2 id="checklist">Set up this pool</h2>
    <ol>
      ${steps.map(([code, title, Details], at) => {
        const isDone = !remaining.includes(code);
        return html`<li key=${code} aria-current=${code === current ? "step" : null}>
          <span class="mark" aria-hidden="true">${isDone ? "✓" : at + 1}</span>
          <div>
            <h3>${title}${isDone && html` <small class="soft">Done</small>`}</h3>
            ${!isDone && html`<${Details} main=${code === current} />`}
          </div>
        </li>`;
      })}
    </ol>
    ${remaining.includes("connect_desktops") && html`<p class="soft small">This list disappears when an application gets its first seat. The connection file stays available under Settings.</p>`}
  </section>`;
}
