// The files that an administrator sends to a vendor: the license request and usage statements.

import { ApiError, apiRequest, canAudit } from "./api.js";
import { now, sleep } from "./clock.js";
import { ChangeForm, openDialog } from "./dialog.js";
import { downloadFile } from "./download.js";
import { formatCount } from "./format.js";
import { html, useState } from "./library.js";
import { useResource } from "./polling.js";
import { pool } from "./state.js";
import { readTextFile, unwrapEmail } from "./text-files.js";

const POLL_MS = 300;
const TIMEOUT_MS = 30_000;

export const VendorFiles = () =>
  canAudit() &&
  pool.value.pool_key &&
  html`<li class="orders">
    <button onClick=${openRequestDialog}>License request</button>
    <${StatementButton} />
  </li>`;

export const StatementButton = () =>
  canAudit() && !pool.value.site && html`<button onClick=${() => openDialog(StatementDialog)}>Usage statement</button>`;

/** The text that `licraft license request` prints. */
const formatRequest = ({ pool: name, pool_key: key, instances = [] }) =>
  [
    "Request for license codes that are bound to this pool",
    `  pool      ${name}`,
    `  pool key  ${key}`,
    ...instances.map(({ id, restored, backup }) => `  instance  ${id}${restored ? `, restored ${restored} from a backup of ${backup}` : ""}`),
    "The vendor makes each code with:",
    `  licraft vendor code --pool ${name} --pool-key=${key} --key vendor.key --feature ... --count ...`,
    "With a sales register, save this request to a file and pass --pool-key FILE instead.\n",
  ].join("\n");

export async function downloadRequest() {
  const current = await apiRequest("v1/pool"); // A guest's copy, from before signing in, has no history.
  const name = `license-request-${current.pool}.txt`;
  downloadFile(name, "text/plain", formatRequest(current));
  return { message: `Downloaded ${name}.` };
}

export const openRequestDialog = () => openDialog(RequestDialog);

function RequestDialog() {
  return html`<${ChangeForm} title="License request" submitLabel="Download" onConfirm=${downloadRequest} allowAnyone=${canAudit()}>
    <p>Send this file to your vendor to get license codes that are bound to this pool. It contains no secrets.</p>
    <label>Pool key<input readonly value=${pool.value.pool_key} onFocus=${(event) => event.target.select()} /></label>
  <//>`;
}

/** The UTC month before the one that contains `time`, as `2026-11`. */
const monthBefore = (time) => new Date(new Date(time).setUTCDate(0)).toISOString().slice(0, 7);

/** Return the hash of the statement in `file`, which must be the final one for the month before `month`. */
async function readPreviousHash(file, month) {
  const text = unwrapEmail(await readTextFile(file), '"signature"');
  const found = await apiRequest("v1/usage/statement/verify", { method: "POST", body: { text }, timeoutMs: TIMEOUT_MS });
  const due = monthBefore(month);
  if (found.month === due && !found.is_provisional) return found.hash;
  const kind = found.is_provisional ? "a provisional" : "the";
  throw new ApiError(409, { detail: `${file.name} is ${kind} statement for ${found.month}. Choose the final statement for ${due}.` });
}

const escapeCharacter = (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;

/** Format a statement as `licraft report statement` does, so that it survives being quoted in an email. */
const formatStatement = (signed) =>
  JSON.stringify(signed, null, 2).replace(/"(?:[^"\\]|\\.)*"/g, (text) => text.replace(/[^!-~]|[>=]/g, escapeCharacter));

/** The choice of the statement's vendor, if the installed codes name several. */
function VendorField() {
  const { result } = useResource("v1/license", ({ kind }) => kind === "license");
  const vendors = [...Map.groupBy(result?.codes ?? [], (code) => code.vendor)];
  const describe = (vendor, codes) => `${[...new Set(codes.map((code) => code.feature))].slice(0, 3).join(", ")} (${vendor})`;
  return (
    vendors.length > 1 &&
    html`<label>
      Vendor
      <select name="vendor">
        <option value="">Choose a vendor</option>
        ${vendors.map(([vendor, codes]) => html`<option value=${vendor}>${describe(vendor, codes)}</option>`)}
      </select>
    </label>`
  );
}

function StatementDialog() {
  const [progress, setProgress] = useState(null);
  const onConfirm = async (fields, signal) => {
    const [month, file] = [fields.month.value, fields.previous.files[0]];
    const features = fields.features.value.split("\n").map((line) => line.trim()).filter(Boolean).join("\n");
    const previous = file && (await readPreviousHash(file, month));
    const vendor = fields.vendor?.value;
    const query = new URLSearchParams({ month, ...(vendor && { vendor }), ...(previous && { previous }), ...(features && { features }) });
    for (;;) {
      const response = await apiRequest(`v1/usage/statement?${query}`, { signal, timeoutMs: TIMEOUT_MS }).finally(() => setProgress(null));
      if (response.statement && !signal.aborted) return saveStatement(response);
      setProgress(response.done);
      await sleep(POLL_MS);
    }
  };
  return html`<${ChangeForm} title="Usage statement" submitLabel="Download" onConfirm=${onConfirm} allowAnyone=${canAudit()}>
    <p>A signed summary of one month's usage for your vendor, without user or host names. Send only one statement per month.</p>
    <label>
      Month (UTC)
      <input type="month" name="month" required min="2000-01" max="2999-12" pattern="2[0-9]{3}-(0[1-9]|1[0-2])" defaultValue=${monthBefore(now())} />
    </label>
    <${VendorField} />
    <label>Previous statement (omit only for your first)<input type="file" name="previous" /></label>
    <label>Only these features, one per line (optional)<textarea name="features" rows="2" spellcheck="false" /></label>
    ${progress !== null && html`<progress aria-label="Statement progress" value=${progress} />`}
  <//>`;
}

function saveStatement(signed) {
  const { pool: poolName, month, created, previous, gaps } = signed.statement;
  const name = `usage-${poolName}-${month}.json`;
  downloadFile(name, "application/json", formatStatement(signed), "\n");
  const sentences = [
    `Downloaded ${name}.`,
    created.startsWith(month) ? "It is provisional, because the month has not ended." : "Keep it for next month's statement.",
    !previous && "It starts a new chain.",
    gaps.length > 0 && `It lists ${formatCount(gaps.length, "gap")} in the data.`,
  ];
  return { message: sentences.filter(Boolean).join(" ") };
}
