// The dialog that installs a license file or adds license codes, after a preview of the changes.

import { apiRequest } from "./api.js";
import { ChangeForm, dropDraft, openDialog, useDraft, usePreview } from "./dialog.js";
import { formatCount, formatDate, formatDatesIn, formatList, formatQuotesIn } from "./format.js";
import { html } from "./library.js";
import { describeCode, formatPrice, priceTerms } from "./products.js";
import { usedSeats } from "./seat-counts.js";
import { feature, pricesOf, unitOf } from "./state.js";
import { readTextFile, unwrapEmail } from "./text-files.js";

const MAX_LINES = 50;
const SAMPLE_CHARS = 16_384;
const CODE = /LIC1\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]{86}/g;
const CHANGE = { method: "PUT", timeoutMs: 30_000 };

/** Find the license codes, which may be wrapped or quoted as in an email. If any is incomplete, none is returned. */
function findCodes(text) {
  const all = text.split("LIC1.").length - 1;
  return [text, text.replace(/[\s>]+/g, "")].map((form) => form.match(CODE) ?? []).find((codes) => codes.length === all) ?? [];
}

/** Present the server's preview of a change of the license. */
export function LicenseChanges({ preview, kind = "difference" }) {
  if (!preview) return null;
  const { lines, fewer, summary, added = [], removed = [] } = preview;
  return html`${lines.length > 0 && html`<ul class=${fewer ? "losses bad" : "wait"}>${lines.map((line) => html`<li>${formatDatesIn(line)}</li>`)}</ul>`}
    <div class=${kind} role="status">
      <h3>${summary}</h3>
      <ul>
        ${removed.slice(0, MAX_LINES).map((code) => html`<${CodeChange} code=${code} sign="−" />`)}
        ${added.slice(0, MAX_LINES).map((code) => html`<${CodeChange} code=${code} sign="+" />`)}
      </ul>
      ${Math.max(added.length, removed.length) > MAX_LINES && html`<p>In total, ${formatCount(added.length, "code")} added and ${removed.length} removed.</p>`}
      ${!added.length && !removed.length && html`<p class="soft">The installed file has the same codes.</p>`}
    </div>`;
}

export const openRollbackDialog = () => openDialog(RollbackDialog);

function RollbackDialog() {
  const preview = usePreview("v1/license/rollback");
  const { result } = preview;
  const onConfirm = async () => {
    const { sequence } = await apiRequest("v1/license/rollback", { ...CHANGE, method: "POST", body: { to: result.to }, basedOn: result });
    return { message: `The codes of file ${result.to} are installed again, as file ${sequence}.` };
  };
  return html`<${ChangeForm} title="Roll back the license" preview=${preview} submitLabel=${result && `Roll back to file ${result.to}`} dangerous=${result?.changes.fewer} onConfirm=${onConfirm}>
    <p>This installs the codes that the pool had before the last change of its license.</p>
    <${LicenseChanges} preview=${result?.changes} />
  <//>`;
}

export const openLicenseDialog = () => openDialog(LicenseDialog);

function LicenseDialog() {
  const [text, setText] = useDraft("license");
  const codes = findCodes(text);
  const isPrivateKey = !codes.length && text.includes("PRIVATE KEY");
  const isText = !text.includes("LIC1.") && !isPrivateKey;
  const isFile = /^sequence:/m.test(text) && (codes.length > 0 || isText);
  const isOtherFile = isText && !isFile;
  // The server recognizes a wrong file by its beginning. A private key is never uploaded.
  const body = isFile ? text : isOtherFile ? text.slice(0, SAMPLE_CHARS) : codes.join("\n");
  const { result, error } = usePreview(body && "v1/license/preview", body);
  const isRecognized = isOtherFile && /this is .*, not a license/i.test(error);
  const { file, added = [], unusable } = result ?? {};
  const onConfirm = async () => {
    const { sequence } = await apiRequest(`v1/license${isFile ? (unusable ? "?force=true" : "") : "?add=true"}`, { ...CHANGE, body, basedOn: result });
    dropDraft("license");
    if (file) return { message: `License file ${file} is installed.${file === sequence ? "" : ` The pool's own file has number ${sequence}.`}` };
    return { message: `Added ${formatList(added.map((code) => `${describeCode(code)}${code.starts ? ` from ${formatDate(code.starts)}` : ""}`))}.` };
  };
  const fewer = result?.fewer || Boolean(unusable);
  const submitLabel = file ? `Install file ${file}` : added.length > 0 && `Add ${formatCount(added.length, "code")}`;
  return html`<${ChangeForm} title="Install license" submitLabel=${submitLabel && fewer ? `${submitLabel} anyway` : submitLabel} dangerous=${fewer} onConfirm=${onConfirm}>
    <label>
      Paste a license file or one or more license codes
      <textarea name="license" rows="5" spellcheck="false" placeholder="LIC1…" value=${text} onInput=${(event) => setText(unwrapEmail(event.target.value, "LIC1."))} />
    </label>
    <label class="file">
      Or choose a file
      <input type="file" onChange=${async (event) => setText(unwrapEmail(await readTextFile(event.target.files[0]), "LIC1."))} />
    </label>
    ${isPrivateKey && html`<p class="wait">This is a private key, not a license. Keep it secret, and use the file that your vendor has sent.</p>`}
    ${text && !codes.length && !isPrivateKey && !isRecognized && html`<p class="wait">A license code is missing or incomplete. Copy and paste it again.</p>`}
    ${error && (!isOtherFile || isRecognized) && html`<p class="wait">${formatQuotesIn(error)}</p>`}
    <${LicenseChanges} preview=${result} />
    ${unusable && html`<label class="inline"><input type="checkbox" name="force" required />Install it although ${unusable}</label>`}
  <//>`;
}

/** The seats that are in use under a code's feature, or for a price code, at its price. */
function seatsInUse({ feature: name, paid_with: paidWith }) {
  if (paidWith) return pricesOf(name).find((price) => price.paid_with === paidWith)?.in_use ?? 0;
  const seats = feature(name).value;
  return seats ? usedSeats(seats) : 0;
}

function CodeChange({ code, sign }) {
  if (code.cancels) return html`<li class="minus"><b aria-hidden="true">+</b><span>${describeCode(code, false)} for <b>${code.feature}</b></span></li>`;
  const inUse = sign === "−" ? seatsInUse(code) : 0;
  const what = code.paid_with
    ? html`<b>${code.feature}</b> at ${[formatPrice(code), ...priceTerms(code)].join(", ")}`
    : html`${code.named_users ? describeCode(code, false) : code.uncounted ? "uncounted seats" : formatCount(code.count, unitOf(code.feature))} of <b>${code.feature}</b>`;
  return html`<li class=${sign === "+" ? "plus" : "minus"}>
    <b aria-hidden="true">${sign}</b>
    <span>
      ${sign === "−" && "Removed: "}${what}${code.version && `, up to version ${code.version}`}
      ${code.starts && `, from ${formatDate(code.starts)}`}
      ${code.expires ? `, until ${formatDate(code.expires)}` : ", no expiration"}${code.pool && `, for the pool ${code.pool}`}
      ${inUse > 0 && html` <b>(${inUse} in use now)</b>`}
    </span>
  </li>`;
}
