// Exports the license, policy and settings as one file, and imports such a file after a preview.

import { ApiError, apiRequest, canChange, describeError } from "./api.js";
import { ChangeForm, openDialog, usePreview } from "./dialog.js";
import { downloadJson } from "./download.js";
import { capitalize, formatCount, formatDatesIn, formatList, formatTime } from "./format.js";
import { html, useState } from "./library.js";
import { LicenseChanges } from "./license-dialog.js";
import { PolicyWarnings, withPolicyNumber } from "./policy-editor.js";
import { pool } from "./state.js";
import { showToast } from "./toast.js";

const LONG_TIMEOUT = { timeoutMs: 120_000 };
const MAX_LINES = 50;

export const ExportImport = () =>
  html`<h2>
      Export and import
      ${
        canChange() &&
        html`<span class="orders">
          <button onClick=${exportPool}>Export</button>
          <button onClick=${() => openDialog(ImportDialog)}>Import</button>
        </span>`
      }
    </h2>
    <p>
      An export is one file with the license, the policy, and the pool and feature settings.${" "}
      <span class="soft">It contains no tokens, keys or usage log. To back up those as well, run <code>licraft pool save</code>.</span>
    </p>`;

async function exportPool() {
  try {
    const read = (part) => apiRequest(`v1/${part}`, LONG_TIMEOUT);
    const [saved, license, policy] = await Promise.all(["saved", "license", "policy"].map(read));
    const name = `licraft-${saved.pool}-${saved.time.slice(0, 10)}`;
    downloadJson(name, { license: license.text, policy: policy.text, saved });
    showToast({ message: `Exported as ${name}.json.` });
  } catch (error) {
    showToast({ message: `Export failed: ${describeError(error)}`, bad: true });
  }
}

/** Parse an export file. Returns null if the file is not an export. */
async function readFile(chosen) {
  try {
    const file = JSON.parse(await chosen.text());
    const { pool, time, state } = file.saved;
    const texts = [file.license, file.policy, pool, time, state];
    return texts.every((text) => typeof text === "string") && Date.parse(time) ? file : null;
  } catch {
    return null;
  }
}

/** Plan an import: one step, with the server's preview, for each part that differs from the pool. */
function useImportPlan(file, installed) {
  const ready = file && installed.license && installed.policy;
  const next = (text) => withPolicyNumber(text, installed.policy.number + 1);
  const policy = ready && file.policy && next(file.policy) !== next(installed.policy.text) && (installed.policy.number ? next(file.policy) : file.policy);
  const license = ready && file.license !== installed.license.text && file.license;
  const saved = ready && JSON.stringify(file.saved);
  // A pool that has never had a license can be restored from the file, including offline and booked
  // seats.
  const restores = ready && license && !installed.license.sequence && file.saved.pool === pool.value.pool;
  const licensePreview = usePreview(license && "v1/license/preview", license);
  const unusable = !restores && licensePreview.result?.unusable;
  return {
    restores,
    // Without its license, a restored pool could not grant seats.
    refusal: restores && licensePreview.error && `Nothing can be imported until this pool accepts the file's license: ${licensePreview.error}`,
    settings: { ...usePreview(saved && "v1/saved/preview", saved), body: saved },
    policy: { ...usePreview(policy && "v1/policy/preview", JSON.stringify({ text: policy })), body: policy },
    license: { ...(unusable ? { error: unusable } : licensePreview), body: license },
  };
}

/** Apply an import in order: offline and booked seats, policy, license, and then the feature settings. */
async function applyImport({ restores, settings, policy, license }, basedOn, signal) {
  await apiRequest("v1/saved/preview", { method: "POST", body: settings.body, basedOn, ...LONG_TIMEOUT }); // Checks all parts for conflicts.
  const steps = [
    restores && ["the saved state", "saved", settings.body],
    policy.result && [`policy ${policy.result.number}`, "policy", { text: policy.body, anyway: true }],
    license.result && ["the license", "license", license.body],
    ["the settings", "saved/settings", settings.body],
  ].filter(Boolean);
  const names = steps.map(([name]) => name);
  let response;
  for (const [at, [name, path, body]] of steps.entries()) {
    response = await apiRequest(`v1/${path}`, { method: "PUT", body, basedOn: at && restores ? null : basedOn, signal, ...LONG_TIMEOUT }).catch((error) => {
      if (!at) throw error;
      const isCanceled = error === signal.reason;
      const cause = isCanceled ? "You canceled the rest" : `The import of ${name} failed: ${describeError(error, "no server responded, so check whether it took effect")}`;
      const rest = formatList(names.slice(isCanceled ? at : at + 1), 4);
      throw new ApiError(error.status, { detail: `Imported ${formatList(names.slice(0, at), 4)}. ${cause}.${rest && ` Not imported: ${rest}.`}` });
    });
  }
  const { changes, left_out } = response;
  const parts = [...names.slice(0, -1), changes.length && formatCount(changes.length, "setting")].filter(Boolean);
  const skipped = [license.error && `the license: ${license.error}`, policy.error && `the policy: ${policy.error}`, ...left_out].filter(Boolean);
  return { message: `Imported ${formatList(parts, 4) || "nothing"}.`, notes: skipped.map((line) => `Skipped: ${line}`), bad: skipped.length > 0 };
}

function ImportDialog() {
  const [file, setFile] = useState(undefined);
  const [license, policy] = [usePreview("v1/license"), usePreview("v1/policy")];
  const plan = useImportPlan(file, { license: license.result, policy: policy.result });
  const tried = [plan.settings, plan.policy, plan.license].every((item) => !item.body || item.result || item.error);
  const result = tried && plan.settings.result;
  const changes = result && (plan.restores || result.changes.length > 0 || plan.policy.result || plan.license.result);
  const dangerous = plan.license.result?.fewer || plan.policy.result?.rules.some((rule) => rule.refused.length);
  return html`<${ChangeForm} title="Import" submitLabel=${changes && "Import"} dangerous=${dangerous} refusal=${plan.refusal || license.error || policy.error} onConfirm=${(_, signal) => applyImport(plan, license.result, signal)}>
    <label class="file editor">
      File exported from this web UI
      <input type="file" accept=".json,application/json" onChange=${async ({ target }) => setFile(target.files[0] && (await readFile(target.files[0])))} />
    </label>
    <div class="difference" role="status" tabindex="0">
      ${file === null && html`<p class="bad">This is not an export file. To restore a backup made by <code>licraft pool save</code>, use <code>licraft pool restore</code>.</p>`}
      ${file && !result && html`<p class=${plan.settings.error ? "bad" : "soft"}>${plan.settings.error || "Comparing the file with the pool…"}</p>`}
      ${result && !plan.refusal && html`<${ImportPreview} file=${file} plan=${plan} changes=${changes} />`}
    </div>
    ${
      result &&
      plan.restores &&
      !plan.refusal &&
      html`<label class="inline">
        <input type="checkbox" required />
        The exported pool's servers have been stopped for longer than its ttl, so no client still uses their seats
      </label>`
    }
  <//>`;
}

function ImportPreview({ file, plan: { restores, settings, policy, license }, changes }) {
  const { changes: lines, left_out } = settings.result;
  const renderLines = (all, kind, before = "") => [
    all.slice(0, MAX_LINES).map((line) => html`<p class=${kind}>${capitalize(before + formatDatesIn(line))}</p>`),
    all.length > MAX_LINES && html`<p class=${kind}>And ${all.length - MAX_LINES} more.</p>`,
  ];
  return html`<h3>Pool ${file.saved.pool}, exported ${formatTime(file.saved.time, { withYear: true })}</h3>
    ${!changes && html`<p>Importing this file would change nothing.</p>`}
    ${restores && html`<p>This pool has no license yet. It will be restored from the file, including offline and booked seats.</p>`}
    <${LicenseChanges} kind="" preview=${license.result && { ...license.result, summary: `License: ${license.result.summary}` }} />
    ${policy.result && html`<p>The imported policy will replace the current one, as policy ${policy.result.number}.</p><${PolicyWarnings} result=${policy.result} />`}
    ${renderLines(lines, "")}
    ${license.error && html`<p class="wait">The license will not be imported: ${license.error}</p>`}
    ${policy.error && html`<p class="wait">The policy will not be imported: ${policy.error}</p>`}
    ${!file.policy && html`<p class="soft">The file contains no policy, so the current policy is kept.</p>`}
    ${!restores && renderLines(left_out, "wait", "Skipped: ")}
    ${!restores && license.result && left_out.length > 0 && html`<p class="soft">Settings of features that the imported license provides are not skipped.</p>`}`;
}
