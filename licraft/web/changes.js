// The dialog for every change to seats, the queue, named users and servers. The server says what the change
// will do, and what it did.

import { ApiError, apiRequest, canSupport } from "./api.js";
import { ChangeForm, openDialog, usePreview } from "./dialog.js";
import { capitalize, formatCount, formatQuotesIn, formatTimesIn } from "./format.js";
import { html, useState } from "./library.js";

const TIMEOUT_MS = 20_000;

const LABELS = {
  revoke: "Revoke",
  "end-booking": "End booking",
  "write-off": "Write off",
  "move-to-front": "Move to front",
  "remove-user": "Remove",
  drain: "Drain",
  undrain: "Undrain",
  restart: "Restart",
  stop: "Shut down",
};
const REVERSIBLE = ["move-to-front", "drain", "undrain", "restart"];

const pathOf = (action, parameters) => `v1/changes/${action}?${new URLSearchParams(parameters)}`;
const present = (text) => formatQuotesIn(formatTimesIn(text));

/** Make the change at `path`, unless its subject has changed since the preview or result `basedOn`. */
export async function makeChange(path, basedOn) {
  const result = await apiRequest(path, { method: "POST", basedOn, timeoutMs: TIMEOUT_MS }).catch((error) => {
    if (error instanceof ApiError) error.message = capitalize(present(error.message));
    throw error;
  });
  return { message: present(result.message), etag: result.etag };
}

/** Confirm an administrator's change. `undo` receives its result. */
export const confirmChange = (action, parameters, undo) =>
  openDialog(() => html`<${AdminChange} action=${action} parameters=${parameters} undo=${undo} />`);

export function confirmDrain({ name: id, state }) {
  const [action, opposite] = state === "draining" ? ["undrain", "drain"] : ["drain", "undrain"];
  confirmChange(action, { id }, (result) => makeChange(pathOf(opposite, { id }), result));
}

function AdminChange({ action, parameters, undo }) {
  const path = pathOf(action, parameters);
  const [left, setLeft] = useState(0);
  const onConfirm = async (preview, _, signal) => {
    if (preview.steps.length) return revokeEach(preview.steps, signal, setLeft).finally(() => setLeft(0));
    const result = await makeChange(path, preview);
    return { ...result, undo: undo && (() => undo(result)) };
  };
  return html`<${PreviewedChange} path=${path} label=${LABELS[action]} dangerous=${!REVERSIBLE.includes(action)} onConfirm=${onConfirm} allowAnyone=${canSupport()}>
    ${left > 0 && html`<p class="soft" role="status">${formatCount(left, "checkout")} remaining…</p>`}
  <//>`;
}

async function revokeEach(steps, signal, setLeft) {
  const notes = [];
  const progress = () => `${notes.length} of ${formatCount(steps.length, "checkout")}`;
  for (const [at, step] of steps.entries()) {
    if (signal.aborted) return { message: `Canceled after revoking ${progress()}.`, notes };
    setLeft(steps.length - at);
    try {
      notes.push((await makeChange(pathOf("revoke", { id: step.id }), step)).message);
    } catch (error) {
      if (error.cause === "not_found") continue;
      if (notes.length) error.message = `Revoked ${progress()}, and then stopped. ${error.message}`;
      throw error;
    }
  }
  return { message: `Revoked ${progress()}.${notes.length < steps.length ? " The others had already ended." : ""}`, notes };
}

/** A ChangeForm that shows the preview at `path`, and passes it to `onConfirm`. A warning must be acknowledged. */
export function PreviewedChange({ path, label, dangerous, onConfirm, allowAnyone, children }) {
  const preview = usePreview(path);
  const { title = `${label}?`, lines = [], refusal, warning } = preview.result ?? {};
  return html`<${ChangeForm}
    title=${title}
    preview=${preview}
    refusal=${refusal && `Not possible: ${present(refusal)}.`}
    submitLabel=${warning ? `${label} anyway` : label}
    dangerous=${dangerous || Boolean(warning)}
    allowAnyone=${allowAnyone}
    onConfirm=${(fields, signal) => onConfirm(preview.result, fields, signal)}
  >
    <div class="effects" aria-live="polite">
      ${warning && html`<p class="bad"><bdi>${present(warning)}</bdi></p>`}
      ${lines.map((line) => html`<p><bdi>${present(line)}</bdi></p>`)}
    </div>
    ${warning && html`<label class="inline"><input type="checkbox" required />I understand the warning</label>`}
    ${children}
  <//>`;
}
