// Installs a license file, or adds codes, and says before what is different then.

import { ask, seesFiles } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { Change, open } from "./dialog.js";
import { dropDraft, useDraft, usePreview } from "./draft.js";
import { html } from "./library.js";
import { feature, used } from "./state.js";
import { count, dated, day, listed } from "./words.js";

const LINES = 50;
const CODE = /LIC1\.([A-Za-z0-9_-]+)\.[A-Za-z0-9_-]{86}/g;

/** What a license code says. Only the server can tell whether its vendor is trusted. */
function fields([code, payload]) {
  const bytes = Uint8Array.from(atob(payload.replaceAll("-", "+").replaceAll("_", "/")), (char) =>
    char.charCodeAt(0),
  );
  return { ...JSON.parse(new TextDecoder().decode(bytes)), code };
}

/**
 * What the text of a license file says, or of codes alone: then `sequence` is null. A mail may have
 * broken codes into lines. Unless each code is whole there are none.
 */
export function understood(text) {
  const sequence = /^sequence:\s*(\d+)/m.exec(text);
  const all = text.split("LIC1.").length - 1;
  for (const form of [text, text.replace(/[\s>]+/g, "")]) {
    const found = [...form.matchAll(CODE)];
    if (found.length !== all) continue;
    try {
      return { sequence: sequence && Number(sequence[1]), codes: found.map(fields) };
    } catch {
      // Its payload is damaged.
    }
  }
  return { sequence: null, codes: [] };
}

export const askForLicense = () => open(() => html`<${Install} />`);

function Install() {
  const [text, setText] = useDraft("license");
  const asked = useAsked(seesFiles() && "v1/license", ({ kind }) => kind === "license", {
    each: 60_000,
  });
  const installed = asked.found;
  const { sequence, codes } = understood(text);
  const clean = sequence === null ? codes.map(({ code }) => code).join("\n") : text;
  const preview = usePreview("v1/license/preview", clean);
  const known = new Set(installed?.codes.map((code) => code.id));
  const given = new Set(codes.map((code) => code.id));
  const more = codes.filter((code) => !known.has(code.id));
  // Codes of other vendors stay.
  const vendors = new Set(codes.map((code) => code.vendor));
  const less =
    sequence === null
      ? []
      : (installed?.codes || []).filter((code) => !given.has(code.id) && vendors.has(code.vendor));
  const act = async () => {
    if (sequence !== null) await ask("v1/license", { method: "PUT", body: text, patience: 30_000 });
    else
      for (const { code } of more)
        await ask("v1/license/codes", { method: "POST", body: { code } });
    dropDraft("license");
    const added = listed(more.map((code) => `${count(code.count, "seat")} of ${code.feature}${code.starts ? ` from ${day(code.starts)}` : ""}`));
    return {
      said: sequence === null ? `Added ${added}.` : `License file ${sequence} is installed.`,
    };
  };
  const ready =
    installed && (preview.found || preview.fault) && (sequence !== null || more.length > 0);
  const fewer = preview.found?.fewer;
  const does = sequence !== null ? `Install file ${sequence}` : `Add ${count(more.length, "code")}`;
  return html`<${Change} title="License" does=${ready && (fewer ? `${does}, with fewer seats` : does)} harm=${fewer} act=${act}>
    <label>
      A license file, or one or more license codes
      <textarea name="license" rows="5" spellcheck="false" placeholder="LIC1…" value=${text} onInput=${(event) => setText(event.target.value)} />
    </label>
    <label class="file">
      or choose the file
      <input type="file" onChange=${async (event) => setText((await event.target.files[0]?.text()) ?? "")} />
    </label>
    ${text && !codes.length && html`<p class="wait">A license code is missing here, or damaged: copy it again.</p>`}
    <${Unread} asked=${asked} what="the installed license" quiet />
    ${preview.fault && html`<p class="wait">${preview.fault}</p>`}
    ${fewer && html`<ul class="losses bad">${preview.found.lines.slice(0, LINES).map((line) => html`<li>${dated(line)}</li>`)}</ul>`}
    ${
      installed &&
      codes.length > 0 &&
      html`<div class="difference" role="status">
      <h3>${sequence !== null ? `File ${sequence} in the place of file ${installed?.sequence}` : "What is added"}</h3>
      <ul>
        ${less.slice(0, LINES).map((code) => html`<${Line} key=${code.id} code=${code} sign="−" />`)}
        ${more.slice(0, LINES).map((code) => html`<${Line} key=${code.id} code=${code} sign="+" />`)}
      </ul>
      ${
        Math.max(more.length, less.length) > LINES &&
        html`<p>In all ${count(more.length, "code")} more, and ${less.length} less.</p>`
      }
      ${!more.length && !less.length && html`<p class="soft">The installed file has the same codes.</p>`}
      ${
        more.some((code) => code.version) &&
        html`<p class="soft">A code for a newer version takes the place of those for older ones.</p>`
      }
    </div>`
    }
  <//>`;
}

function Line({ code, sign }) {
  const seats = sign === "−" && feature(code.feature).value;
  return html`<li class=${sign === "+" ? "plus" : "minus"}>
    <b aria-hidden="true">${sign}</b>
    <span>
      ${sign === "−" && "no more: "}${count(code.count, "seat")} of <b>${code.feature}</b>${code.version && `, up to ${code.version}`}
      ${code.starts && `, from ${day(code.starts)}`}
      ${code.expires ? `, until ${day(code.expires)}` : ", without end"}${code.pool && `, for the pool ${code.pool}`}
      ${seats && used(seats) > 0 && html` <b>(${used(seats)} in use now)</b>`}
    </span>
  </li>`;
}
