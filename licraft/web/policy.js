// The Policy view, and the list of rules that apply to one feature.

import { canAudit, canChange, canSeeLicenseAndPolicy } from "./api.js";
import { formatCount, formatTime } from "./format.js";
import { html, useEffect } from "./library.js";
import { openPolicyEditor, openPolicyRollback } from "./policy-editor.js";
import { LoadStatus, useResource } from "./polling.js";
import { view, viewUrl } from "./router.js";
import { pool } from "./state.js";

const POLL_MS = 60_000;

export const usePolicy = (path = "v1/policy") =>
  useResource(canSeeLicenseAndPolicy() && path, ({ kind }) => kind === "administration", { intervalMs: POLL_MS });

export function FeatureRules({ name }) {
  const resource = useResource(`v1/features/${encodeURIComponent(name)}/rules`, ({ feature, kind }) =>
    Boolean(feature === name || kind === "administration"),
  );
  const { result } = resource;
  const loadStatus = html`<${LoadStatus} resource=${resource} what="the rules" quiet />`;
  if (!result?.total) return loadStatus;
  const more = result.total - result.rules.length;
  const lines = result.rules.map((rule) => rule.line).join();
  return html`<h3>
      Policy ${result.number}
      ${canSeeLicenseAndPolicy() && html`<a href=${viewUrl({ page: "policy", lines })}>Show</a>`}
    </h3>
    <ul class="codes">
      ${result.rules.map(
        (rule, place) => html`<li key=${place}>
          ${rule.text}
          <small class="soft">
            line ${rule.line}${typeof rule.held === "number" && `, ${rule.held} in use`}
            ${rule.idle > 0 && `, ${rule.idle} idle`}
          </small>
        </li>`,
      )}
    </ul>
    ${more > 0 && html`<p class="soft small">and ${formatCount(more, "more rule")}</p>`}${loadStatus}`;
}

/** Show the whole policy, or the earlier one that the URL has in `of`, highlighting the rules at its `lines`. */
export function PolicyView() {
  const earlier = view.value.of;
  const resource = usePolicy(earlier ? `v1/policy/history/${encodeURIComponent(earlier)}` : undefined);
  const { number, text = "" } = resource.result ?? {};
  const { parent } = pool.value;
  const lines = text.trimEnd().split("\n");
  const isInner = (at) => /^\s+[^-\s]/.test(lines[at - 1] || "");
  const marked = new Set();
  for (let at of (view.value.lines || "").split(",").map(Number)) {
    while (at > 1 && isInner(at)) at--;
    do marked.add(at++);
    while (at > 1 && isInner(at));
  }
  useEffect(() => {
    document.querySelector(".marked")?.scrollIntoView({ block: "center" });
  }, [number, view.value.lines]);
  const editLabel = canChange() ? (number ? "Edit" : "Create policy") : "Preview a change";
  return html`<div class="heading">
      <h1>${number ? `${earlier ? "Earlier policy" : "Policy"} ${number}` : "Policy"}</h1>
      ${resource.result && earlier && canChange() && html`<button onClick=${() => openPolicyRollback(resource.result)}>Roll back</button>`}
      ${resource.result && !earlier && canAudit() && !parent && html`<button onClick=${() => openPolicyEditor(resource.result)}>${editLabel}</button>`}
    </div>
    <${LoadStatus} resource=${resource} what="the policy" />
    ${parent && html`<p class="soft">This site follows the policy of its parent pool ${parent}, where it can be edited.</p>`}
    ${number === 0 && html`<p>The pool has no policy: everyone can use every feature.</p>`}
    ${
      number > 0 &&
      html`<ol class="policy box">
        ${lines.map((line, at) => html`<li class=${marked.has(at + 1) && "marked"}>${line}</li>`)}
      </ol>`
    }
    ${canAudit() && !parent && html`<${History} />`}`;
}

function History() {
  const policies = usePolicy("v1/policy/history").result?.policies ?? [];
  if (policies.length < 2) return null;
  return html`<section class="box side">
    <h2>History</h2>
    <ul class="lines license-history">
      ${policies.map(
        ({ number, installed_at: at, installed_by: by }, place) => html`<li key=${number}>
          <a href=${viewUrl({ page: "policy", of: place ? number : "" })}>Policy ${number}${!place && " (installed)"}</a>
          ${at && html`<span class="soft">${formatTime(at, { withYear: true })} <bdi>by ${by}</bdi></span>`}
        </li>`,
      )}
    </ul>
  </section>`;
}
