// Exports license, policy and settings as one file, and imports one after saying what it changes.

import { ask, mayChange, Refused } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { Change, open } from "./dialog.js";
import { tell } from "./done.js";
import { usePreview } from "./draft.js";
import { numbered, Refusals } from "./editor.js";
import { saveJson } from "./files.js";
import { html, useState } from "./library.js";
import { understood } from "./license.js";
import { pool } from "./state.js";
import { count, dated, listed, moment, sentence } from "./words.js";

const PATIENCE = { patience: 120_000 };
const LINES = 50;

export const Definitions = () =>
  html`<h3>
      Export and import
      ${
        mayChange() &&
        html`<span class="orders">
          <button onClick=${save}>Export</button>
          <button onClick=${() => open(Import)}>Import</button>
        </span>`
      }
    </h3>
    <p>
      One file has the license, the policy, these settings and those of each feature.${" "}
      <span class="soft">It has no tokens, keys or usage log: <code>licraft pool save</code> saves those, too.</span>
    </p>`;

async function save() {
  try {
    const read = (part) => ask(`v1/${part}`, PATIENCE);
    const [saved, license, policy] = await Promise.all(["saved", "license", "policy"].map(read));
    const name = `licraft-${saved.pool}-${saved.time.slice(0, 10)}`;
    saveJson(name, { license: license.text, policy: policy.text, saved });
    tell({ said: `Exported as ${name}.json.` });
  } catch (fault) {
    tell({ said: `Not exported: ${fault instanceof Refused ? fault.message : "no answer"}.`, bad: true });
  }
}

/** The content of an exported file; null if it is none. */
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

/** The steps of an import, each with the server's preview. A part that is the same has no step. */
function usePlan(file, installed) {
  const ready = file && installed.license && installed.policy;
  const next = (text) => numbered(text, installed.policy.number + 1);
  const policy = ready && file.policy && next(file.policy) !== next(installed.policy.text) && next(file.policy);
  const license = ready && file.license !== installed.license.text && file.license;
  const saved = ready && JSON.stringify(file.saved);
  return {
    // A pool that has never had a license can go on from the file, with its offline and booked seats.
    restores: ready && !installed.license.sequence && file.saved.pool === pool.value.pool,
    settings: { ...usePreview("v1/saved/preview", saved), body: saved },
    policy: { ...usePreview("v1/policy/preview", policy && JSON.stringify({ text: policy })), body: policy },
    license: { ...usePreview("v1/license/preview", license), body: license },
  };
}

/** The license comes after the seats that are away, and before the settings of its features. */
async function carryOut({ restores, settings, policy, license }) {
  const put = (part, body) => ask(`v1/${part}`, { method: "PUT", body, ...PATIENCE });
  if (restores) await put("saved", settings.body);
  if (policy.found) await put("policy", { text: policy.body, anyway: true });
  if (license.found) await put("license", license.body);
  const { changes, left_out } = await put("saved/settings", settings.body);
  const parts = [
    restores && "the saved state",
    license.found && "the license",
    policy.found && `policy ${policy.found.number}`,
    changes.length && count(changes.length, "setting"),
  ].filter(Boolean);
  const rest = left_out.length ? ` Left out: ${listed(left_out)}.` : "";
  return { said: `Imported ${listed(parts, 4) || "nothing"}.${rest}`, bad: Boolean(rest) };
}

function Import() {
  const [file, setFile] = useState(undefined);
  const [license, policy] = ["license", "policy"].map((part) =>
    useAsked(`v1/${part}`, ({ kind }) => kind === "administration", { each: 60_000 }),
  );
  const plan = usePlan(file, { license: license.found, policy: policy.found });
  const tried = [plan.settings, plan.policy, plan.license].every((one) => !one.body || one.found || one.fault);
  const found = tried && plan.settings.found;
  const changes = found && (plan.restores || found.changes.length > 0 || plan.policy.found || plan.license.found);
  const harm = plan.license.found?.fewer || plan.policy.found?.rules.some((rule) => rule.refused.length);
  return html`<${Change} title="Import" does=${changes && "Import"} harm=${harm} act=${() => carryOut(plan)}>
    <label class="file editor">
      A file that was exported from this page
      <input type="file" accept=".json,application/json" onChange=${async ({ target }) => setFile(target.files[0] && (await readFile(target.files[0])))} />
    </label>
    <${Unread} asked=${license} what="the installed license" quiet />
    <${Unread} asked=${policy} what="the installed policy" quiet />
    <div class="difference" role="status" tabindex="0">
      ${file === null && html`<p class="bad">This is no export. A file of <code>licraft pool save</code> is for <code>licraft pool restore</code>.</p>`}
      ${file && !found && html`<p class=${plan.settings.fault ? "bad" : "soft"}>${plan.settings.fault || "Comparing it with the pool…"}</p>`}
      ${found && html`<${Effects} file=${file} plan=${plan} changes=${changes} />`}
    </div>
    ${
      found &&
      plan.restores &&
      html`<label class="inline">
        <input type="checkbox" required />
        The servers of the exported pool have been off for longer than its ttl, so no program uses their seats
      </label>`
    }
  <//>`;
}

function Effects({ file, plan: { restores, settings, policy, license }, changes }) {
  const { changes: lines, left_out } = settings.found;
  const some = (all, kind, before = "") => [
    all.slice(0, LINES).map((line) => html`<p class=${kind}>${sentence(before + dated(line))}</p>`),
    all.length > LINES && html`<p class=${kind}>And ${all.length - LINES} more.</p>`,
  ];
  const codes = license.found && understood(license.body).codes.length;
  return html`<h3>The pool ${file.saved.pool}, as of ${moment(file.saved.time, { withYear: true })}</h3>
    ${!changes && html`<p>An import would change nothing.</p>`}
    ${restores && html`<p>This pool has no license yet. It goes on from the file, with its offline and booked seats.</p>`}
    ${license.found && html`<p>The license file is installed, with ${count(codes, "code")}.</p>${some(license.found.lines, "bad")}`}
    ${policy.found && html`<p>The file's policy replaces the pool's, as policy ${policy.found.number}.</p><${Refusals} found=${policy.found} />`}
    ${some(lines, "")}
    ${license.fault && html`<p class="wait">The pool's license stays: ${license.fault}</p>`}
    ${policy.fault && html`<p class="wait">The pool's policy stays: ${policy.fault}</p>`}
    ${!file.policy && html`<p class="soft">The file has no policy, so that stays as it is.</p>`}
    ${!restores && some(left_out, "wait", license.found ? "Left out, unless the license brings it: " : "Left out: ")}`;
}
