// The policy editor. Before installing, it shows which current holders the new policy would deny.

import { apiRequest } from "./api.js";
import { ChangeForm, dropDraft, openDialog, useDraft, usePreview } from "./dialog.js";
import { formatCount, formatList } from "./format.js";
import { html, useRef } from "./library.js";
import { pool } from "./state.js";

const NUMBER_LINE = /^number:.*$/m;
const MAX_NAMES = 12;
const EXAMPLE = `number: 1
rules:
# - deny: cad
#   for: host ws31, carl
#   say: ask the design office
# - limit: sim
#   for: everyone
#   each: 2
# - reserve: sim
#   for: ann
#   seats: 10
`;

/** Return the policy text with its `number` replaced. */
export const withPolicyNumber = (text, number) =>
  NUMBER_LINE.test(text) ? text.replace(NUMBER_LINE, `number: ${number}`) : `number: ${number}\n${text}`;

/** Install a policy. If it has LDAP groups, the server may first read the directory, which can take minutes. */
function install(text, anyway) {
  const timeoutMs = /^(?![ \t]*#).*\bldap["']?[ \t]*:/m.test(text) ? 300_000 : undefined;
  return apiRequest("v1/policy", { method: "PUT", body: { text, anyway }, timeoutMs });
}

export const openPolicyEditor = (installed) => openDialog(() => html`<${PolicyEditor} installed=${installed} />`);

const endsCheckouts = (rule) => /^(idle|max_time) /.test(rule);

/** Show the warnings from a policy preview, and the current holders that the policy would deny or cut off. */
export const PolicyWarnings = ({ result }) => [
  result.doubts.map(({ line, detail }) => html`<p class="wait">Line ${line}: ${detail}</p>`),
  (result.sites ?? []).map((line) => html`<p class="wait">${line}</p>`),
  result.rules.map(
    ({ line, rule, refused }) =>
      refused.length > 0 &&
      html`<p>Line ${line} (${rule}) would ${endsCheckouts(rule) ? "end the checkouts of" : "deny"} <b>${formatList(refused, MAX_NAMES)}</b>.</p>`,
  ),
];

/** A text area with line numbers, which the server's messages refer to. */
function NumberedTextArea({ label, text, onInput }) {
  const numbers = useRef(null);
  const follow = ({ target }) => (numbers.current.style.top = `${-target.scrollTop}px`);
  return html`<div class="editor">
    <label for="numbered">${label}</label>
    <div class="numbered">
      <pre aria-hidden="true" ref=${numbers}>${text.split("\n").map((_, at) => at + 1).join("\n")}</pre>
      <textarea id="numbered" rows="14" spellcheck="false" wrap="off" value=${text} onScroll=${follow} onInput=${(event) => onInput(event.target.value)} />
    </div>
  </div>`;
}

function PolicyEditor({ installed }) {
  const first = installed.number ? withPolicyNumber(installed.text, installed.number + 1) : EXAMPLE;
  const [text, setText] = useDraft("policy", first);
  const { result, error } = usePreview("v1/policy/preview", JSON.stringify({ text }));
  const hasWarnings = result?.doubts.length > 0;
  const refusing = result?.rules.filter((rule) => rule.refused.length) ?? [];
  const outcome = refusing.some(({ rule }) => endsCheckouts(rule))
    ? "Other current holders keep their seats."
    : "Current holders keep their seats, because rules apply only to new checkouts.";
  const onConfirm = async () => {
    const { number } = await install(text, hasWarnings);
    dropDraft("policy");
    const undo = () => install(withPolicyNumber(installed.text, number + 1), true);
    return { message: `Policy ${number} is installed.`, undo };
  };
  const submitLabel =
    result && text !== first && `Install policy ${result.number}${hasWarnings ? " anyway" : ""}`;
  return html`<${ChangeForm} title="Edit policy" submitLabel=${submitLabel} dangerous=${hasWarnings || refusing.length > 0} onConfirm=${onConfirm}>
    <${NumberedTextArea} label="New policy" text=${text} onInput=${setText} />
    <div class="difference" role="status" tabindex="0">
      ${!result && html`<p class=${error ? "bad" : "soft"}>${error || "Checking…"}</p>`}
      ${result && html`<${PolicyWarnings} result=${result} />`}
      ${
        result &&
        html`<p class="soft">
          ${formatCount(result.rules.length, "rule")}.${" "}
          ${refusing.length ? outcome : "No current holder would be denied."}
          ${pool.value.sites > 0 && " Holders at sites were not checked."}
          ${result.missing.length > 0 && ` Could not check: ${formatList(result.missing)}.`}
        </p>`
      }
    </div>
    ${text !== first && html`<p><button type="button" onClick=${() => setText(first)}>Discard changes</button></p>`}
  <//>`;
}
