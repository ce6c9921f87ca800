// The policy editor. Before installing, it shows which current holders the new policy would deny.

import { apiRequest } from "./api.js";
import { ChangeForm, dropDraft, openDialog, openEditor, useDraft, usePreview } from "./dialog.js";
import { formatCount, formatList } from "./format.js";
import { html, useEffect, useRef, useState } from "./library.js";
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
function install(text, despiteWarnings, basedOn) {
  const timeoutMs = /^(?![ \t]*#).*\bldap["']?[ \t]*:/m.test(text) ? 300_000 : undefined;
  return apiRequest("v1/policy", { method: "PUT", body: { text, anyway: despiteWarnings }, timeoutMs, basedOn });
}

export const openPolicyEditor = (installed) => openEditor("v1/policy", installed, PolicyEditor);
export const openPolicyRollback = (earlier) => openDialog(() => html`<${RollbackDialog} ...${earlier} />`);

const endsCheckouts = (rule) => /^(idle|max_time) /.test(rule);

const warningsOf = (result) => result?.doubts ?? [];

/** Show the warnings from a policy preview, and the current holders that the policy would deny or cut off. */
export const PolicyWarnings = ({ result }) => [
  warningsOf(result).map(({ line, detail }) => html`<p class="wait">Line ${line}: ${detail}</p>`),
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

const DIFFERENCE_CLASSES = { "+": "added", "-": "bad", "@": "soft" };
const listRefusing = (result) => result?.rules.filter((rule) => rule.refused.length) ?? [];
const isRisky = (result) => warningsOf(result).length > 0 || listRefusing(result).length > 0;
const anyway = (result) => (warningsOf(result).length ? " anyway" : "");

/** Present the server's preview of a policy: its effect on current holders, and the lines that it changes. */
function PolicyEffects({ preview: { result, error } }) {
  const refusing = listRefusing(result);
  const outcome = refusing.some(({ rule }) => endsCheckouts(rule))
    ? "Other current holders keep their seats."
    : "Current holders keep their seats, because rules apply only to new checkouts.";
  return html`<div class="difference" role="status" tabindex="0">
    ${!result && html`<p class=${error ? "bad" : "soft"}>${error || "Checking…"}</p>`}
    ${
      result &&
      html`<${PolicyWarnings} result=${result} />
        <p class="soft">
          ${formatCount(result.rules.length, "rule")}.${" "}
          ${refusing.length ? outcome : "No current holder would be denied."}
          ${pool.value.sites > 0 && " Holders at sites were not checked."}
          ${result.missing.length > 0 && ` Could not check: ${formatList(result.missing)}.`}
          ${result.difference && " Compared with the installed policy:"}
        </p>
        <pre>${result.difference?.map((line) => html`<div class=${DIFFERENCE_CLASSES[line[0]]}>${line.startsWith("@@") ? line.replace(/^@@ -.*?\+(\d+).*/, "From line $1:").replaceAll("@@", "") : `${line[0]} ${line.slice(1)}`}</div>`)}</pre>`
    }
  </div>`;
}

function PolicyEditor({ first: opened, current: installed, preview: reloading }) {
  const first = installed.number ? withPolicyNumber(installed.text, installed.number + 1) : EXAMPLE;
  const [text, setText] = useDraft("policy", first);
  const [isDraft] = useState(text !== first);
  // A draft may outlive the policy from which it was made, so it keeps that policy's tag until a conflict is shown.
  const [etag, setEtag] = useDraft("policy-etag");
  useEffect(() => setEtag(text === first ? "" : (installed === opened && etag) || installed.etag || ""), [text === first, installed]);
  // A colleague may have taken the draft's number.
  useEffect(() => void (text.match(NUMBER_LINE)?.[0].match(/\d+/)?.[0] <= installed.number && setText(withPolicyNumber(text, installed.number + 1))), [installed.number]);
  const preview = usePreview("v1/policy/preview", JSON.stringify({ text }));
  const { result } = preview;
  const onConfirm = async () => {
    const done = await install(text, warningsOf(result).length > 0, { etag });
    for (const name of ["policy", "policy-etag"]) dropDraft(name);
    return { message: `Policy ${done.number} is installed.`, undo: () => install(withPolicyNumber(installed.text, done.number + 1), true, done) };
  };
  const submitLabel = result && text !== first && `Install policy ${result.number}${anyway(result)}`;
  return html`<${ChangeForm} title="Edit policy" submitLabel=${submitLabel} dangerous=${isRisky(result)} preview=${reloading} onConfirm=${onConfirm}>
    <${NumberedTextArea} label=${isDraft && text !== first ? "New policy (your unsaved draft)" : "New policy"} text=${text} onInput=${setText} />
    <${PolicyEffects} preview=${preview} />
    ${text !== first && html`<p><button type="button" onClick=${() => setText(first)}>Discard changes</button></p>`}
  <//>`;
}

function RollbackDialog({ number, text }) {
  const preview = usePreview("v1/policy/preview", JSON.stringify({ text }));
  const { result } = preview;
  const onConfirm = async () => {
    const done = await apiRequest("v1/policy/rollback", { method: "POST", body: { to: number, anyway: warningsOf(result).length > 0 }, basedOn: result, timeoutMs: 300_000 });
    return { message: `The rules of policy ${number} are installed again, as policy ${done.number}.` };
  };
  return html`<${ChangeForm} title="Roll back the policy" submitLabel=${result && `Roll back to policy ${number}${anyway(result)}`} dangerous=${isRisky(result)} onConfirm=${onConfirm}>
    <${PolicyEffects} preview=${preview} />
  <//>`;
}
