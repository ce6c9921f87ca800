// The policy: its rules that concern a feature, and the view of its whole text.

import { address, view } from "./address.js";
import { mayAudit, mayChange, seesFiles } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { askForPolicy } from "./editor.js";
import { html, useEffect } from "./library.js";
import { count } from "./words.js";

const EACH_MS = 60_000;

export const usePolicy = () =>
  useAsked(seesFiles() && "v1/policy", ({ kind }) => kind === "administration", { each: EACH_MS });

export function Rules({ name }) {
  const asked = useAsked(`v1/features/${encodeURIComponent(name)}/rules`, ({ feature, kind }) =>
    Boolean(feature === name || kind === "administration"),
  );
  const { found } = asked;
  const unread = html`<${Unread} asked=${asked} what="the rules" quiet />`;
  if (!found?.total) return unread;
  const more = found.total - found.rules.length;
  const lines = found.rules.map((rule) => rule.line).join();
  return html`<h3>
      Policy ${found.number}
      ${seesFiles() && html`<a href=${address({ page: "policy", lines })}>Show</a>`}
    </h3>
    <ul class="codes">
      ${found.rules.map(
        (rule) => html`<li key=${rule.line}>
          ${rule.text}
          <small class="soft">
            line ${rule.line}${typeof rule.held === "number" && `, ${rule.held} in use`}
            ${rule.idle > 0 && `, ${rule.idle} idle`}
          </small>
        </li>`,
      )}
    </ul>
    ${more > 0 && html`<p class="soft small">and ${count(more, "other")}</p>`}${unread}`;
}

/** The whole policy; the rules at the `lines` of the address are marked. */
export function Policy() {
  const asked = usePolicy();
  const { number, text = "" } = asked.found ?? {};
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
  const does = mayChange() ? (number ? "Change" : "Write one") : "Try a change";
  return html`<div class="heading">
      <h1>${number ? `Policy ${number}` : "Policy"}</h1>
      ${asked.found && mayAudit() && html`<button onClick=${() => askForPolicy(asked.found)}>${does}</button>`}
    </div>
    <${Unread} asked=${asked} what="the policy" />
    ${number === 0 && html`<p>The pool has no policy: everybody may use every feature.</p>`}
    ${
      number > 0 &&
      html`<ol class="policy box">
        ${lines.map((line, at) => html`<li class=${marked.has(at + 1) && "marked"}>${line}</li>`)}
      </ol>`
    }`;
}
