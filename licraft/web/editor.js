// Changes the policy, and says before whom the new one would refuse.

import { ask } from "./api.js";
import { Change, open } from "./dialog.js";
import { dropDraft, useDraft, usePreview } from "./draft.js";
import { html } from "./library.js";
import { count, listed } from "./words.js";

const NUMBER = /^number:.*$/m;
const NAMED = 12;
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

/** The text of a policy with another number. */
export const numbered = (text, number) =>
  NUMBER.test(text) ? text.replace(NUMBER, `number: ${number}`) : `number: ${number}\n${text}`;

const install = (text, anyway) => ask("v1/policy", { method: "PUT", body: { text, anyway } });

export const askForPolicy = (installed) => open(() => html`<${Editor} installed=${installed} />`);

/** The likely mistakes of a policy that was tried, and the holders that it would refuse. */
export const Refusals = ({ found }) => [
  found.doubts.map(({ line, detail }) => html`<p class="wait">Line ${line}: ${detail}</p>`),
  found.rules.map(
    ({ line, rule, refused }) =>
      refused.length > 0 && html`<p>Line ${line}, ${rule}, would refuse <b>${listed(refused, NAMED)}</b>.</p>`,
  ),
];

function Editor({ installed }) {
  const first = installed.number ? numbered(installed.text, installed.number + 1) : EXAMPLE;
  const [text, setText] = useDraft("policy", first);
  const { found, fault } = usePreview("v1/policy/preview", JSON.stringify({ text }));
  const doubted = found?.doubts.length > 0;
  const refusing = found?.rules.filter((rule) => rule.refused.length) ?? [];
  const act = async () => {
    const { number } = await install(text, doubted);
    dropDraft("policy");
    const undo = () => install(numbered(installed.text, number + 1), true);
    return { said: `Policy ${number} is installed.`, undo };
  };
  const does =
    found && text !== first && `Install policy ${found.number}${doubted ? " anyway" : ""}`;
  return html`<${Change} title="Policy" does=${does} harm=${doubted || refusing.length > 0} act=${act}>
    <label class="editor">
      The text of the new policy
      <textarea rows="14" spellcheck="false" wrap="off" value=${text} onInput=${(event) => setText(event.target.value)} />
    </label>
    <div class="difference" role="status" tabindex="0">
      ${!found && html`<p class=${fault ? "bad" : "soft"}>${fault || "Trying it…"}</p>`}
      ${found && html`<${Refusals} found=${found} />`}
      ${
        found &&
        html`<p class="soft">
          ${count(found.rules.length, "rule")}.${" "}
          ${refusing.length ? "Holders keep their seats: rules are for new checkouts." : "No holder of a seat would be refused."}
          ${found.missing.length > 0 && ` Not known: ${listed(found.missing)}.`}
        </p>`
      }
    </div>
    ${text !== first && html`<p><button type="button" onClick=${() => setText(first)}>Start anew</button></p>`}
  <//>`;
}
