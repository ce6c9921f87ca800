// The dialog that installs a license file or adds license codes, after a preview of the changes.

import { apiRequest, canSeeLicenseAndPolicy } from "./api.js";
import { ChangeForm, dropDraft, openDialog, useDraft, usePreview } from "./dialog.js";
import { formatCount, formatDate, formatDatesIn, formatList, formatQuotesIn } from "./format.js";
import { html } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";
import { describeCode, formatPrice, priceTerms } from "./products.js";
import { usedSeats } from "./seat-counts.js";
import { feature, pricesOf, unitOf } from "./state.js";
import { readTextFile, unwrapEmail } from "./text-files.js";

const MAX_LINES = 50;
const CODE = /LIC1\.([A-Za-z0-9_-]+)\.[A-Za-z0-9_-]{86}/g;
// The server adds the codes of a file with this comment, instead of replacing the installed ones.
const ADDITIVE_NOTE = /#\s*The\s+command\s+adds\s+these\s+codes\s+and\s+keeps\s+the\s+installed\s+ones\./;

/** Decode a license code's payload. Only the server can verify the vendor's signature. */
function decodeCode([code, payload]) {
  const bytes = Uint8Array.from(atob(payload.replaceAll("-", "+").replaceAll("_", "/")), (char) =>
    char.charCodeAt(0),
  );
  const fields = JSON.parse(new TextDecoder().decode(bytes));
  // A price code gets the fields that it has in `GET /v1/license`.
  const terms = fields.paid_with && { price: String(fields.price), cap: fields.count, level: fields.level?.split(",") };
  return { ...fields, ...terms, code };
}

/**
 * Parse a license file, or bare license codes, in which case `sequence` is null. Codes may be wrapped or
 * quoted as in an email. If any code is incomplete, no codes are returned.
 */
export function parseLicenseText(text) {
  const sequence = /^sequence:\s*(\d+)/m.exec(text);
  const all = text.split("LIC1.").length - 1;
  for (const form of [text, text.replace(/[\s>]+/g, "")]) {
    const result = [...form.matchAll(CODE)];
    if (result.length !== all) continue;
    try {
      return { sequence: sequence && Number(sequence[1]), codes: result.map(decodeCode) };
    } catch {
      // The payload is corrupt.
    }
  }
  return { sequence: null, codes: [] };
}

/** Add codes in one change, so that one rollback undoes it. */
const addCodes = (codes) =>
  apiRequest("v1/license?add=true", { method: "PUT", body: codes.map(({ code }) => code).join("\n"), timeoutMs: 30_000 });

const PreviewLines = ({ preview }) =>
  preview?.lines.length > 0 &&
  html`<ul class=${preview.fewer ? "losses bad" : "wait"}>${preview.lines.map((line) => html`<li>${formatDatesIn(line)}</li>`)}</ul>`;

export const openRollbackDialog = () => openDialog(() => html`<${RollbackDialog} />`);

function RollbackDialog() {
  const preview = usePreview("v1/license/rollback");
  const { result } = preview;
  const onConfirm = async () => {
    const { sequence } = await apiRequest("v1/license/rollback", { method: "POST", body: { to: result.to }, timeoutMs: 30_000 });
    return { message: `The codes of file ${result.to} are installed again, as file ${sequence}.` };
  };
  return html`<${ChangeForm} title="Roll back the license" preview=${preview} submitLabel=${result && `Roll back to file ${result.to}`} dangerous=${result?.changes.fewer} onConfirm=${onConfirm}>
    <p>This installs the codes that the pool had before the last change of its license.</p>
    <${PreviewLines} preview=${result?.changes} />
  <//>`;
}

const SAMPLE_CHARS = 16_384;

export const openLicenseDialog = () => openDialog(() => html`<${LicenseDialog} />`);

function LicenseDialog() {
  const [text, setText] = useDraft("license");
  const resource = useResource(canSeeLicenseAndPolicy() && "v1/license", ({ kind }) => kind === "license", {
    intervalMs: 60_000,
  });
  const installed = resource.result;
  const { sequence, codes } = parseLicenseText(text);
  const isPrivateKey = !codes.length && text.includes("PRIVATE KEY");
  const isOtherFile = sequence === null && !text.includes("LIC1.") && !isPrivateKey;
  // The server recognizes a wrong file by its beginning. A private key is never uploaded.
  const withoutFile = isOtherFile ? text.slice(0, SAMPLE_CHARS) : codes.map(({ code }) => code).join("\n");
  const clean = sequence === null ? withoutFile : text;
  const preview = usePreview(clean && "v1/license/preview", clean);
  const isRecognized = isOtherFile && /this is .*, not a license/i.test(preview.error);
  const known = new Set(installed?.codes.map((code) => code.id));
  const given = new Set(codes.map((code) => code.id));
  const more = codes.filter((code) => !known.has(code.id));
  // Installing a file keeps the codes of other vendors.
  const vendors = new Set(codes.map((code) => code.vendor));
  const isAddition = sequence === null || ADDITIVE_NOTE.test(text);
  const removed = isAddition
    ? []
    : (installed?.codes || []).filter((code) => !given.has(code.id) && vendors.has(code.vendor));
  const unusable = preview.result?.unusable;
  const onConfirm = async () => {
    if (sequence === null) await addCodes(more);
    else await apiRequest(unusable ? "v1/license?force=true" : "v1/license", { method: "PUT", body: text, timeoutMs: 30_000 });
    dropDraft("license");
    const added = formatList(more.map((code) => `${describeCode(code)}${code.starts ? ` from ${formatDate(code.starts)}` : ""}`));
    return {
      message: isAddition ? `Added ${added}.` : `License file ${sequence} is installed.`,
    };
  };
  const ready = installed && preview.result && (!isAddition || more.length > 0);
  const fewer = preview.result?.fewer || Boolean(unusable);
  const submitLabel = !isAddition ? `Install file ${sequence}` : `Add ${formatCount(more.length, "code")}`;
  return html`<${ChangeForm} title="Install license" submitLabel=${ready && (fewer ? `${submitLabel} anyway` : submitLabel)} dangerous=${fewer} onConfirm=${onConfirm}>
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
    <${LoadStatus} resource=${resource} what="the installed license" quiet />
    ${preview.error && (!isOtherFile || isRecognized) && html`<p class="wait">${formatQuotesIn(preview.error)}</p>`}
    <${PreviewLines} preview=${preview.result} />
    ${unusable && html`<label class="inline"><input type="checkbox" name="force" required />Install it although ${unusable}</label>`}
    ${
      installed &&
      codes.length > 0 &&
      html`<div class="difference" role="status">
      <h3>${!isAddition ? `File ${sequence} ${installed.sequence ? `replaces file ${installed.sequence}` : "contains"}` : "Codes to add"}</h3>
      <ul>
        ${removed.slice(0, MAX_LINES).map((code) => html`<${CodeChange} key=${code.id} code=${code} sign="−" />`)}
        ${more.slice(0, MAX_LINES).map((code) => html`<${CodeChange} key=${code.id} code=${code} sign="+" />`)}
      </ul>
      ${
        Math.max(more.length, removed.length) > MAX_LINES &&
        html`<p>In total, ${formatCount(more.length, "code")} added and ${removed.length} removed.</p>`
      }
      ${!more.length && !removed.length && html`<p class="soft">The installed file has the same codes.</p>`}
      ${
        installed.sequence > 0 &&
        more.some((code) => code.version && !code.paid_with) &&
        html`<p class="soft">A code for a newer version replaces the codes for older versions.</p>`
      }
    </div>`
    }
  <//>`;
}

/** The seats that are in use under a code's feature, or for a price code, at its price. */
function seatsInUse({ feature: name, paid_with: paidWith }) {
  if (paidWith) return pricesOf(name).find((price) => price.paid_with === paidWith)?.in_use ?? 0;
  const seats = feature(name).value;
  return seats ? usedSeats(seats) : 0;
}

function CodeChange({ code, sign }) {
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
