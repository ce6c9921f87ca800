// The toast that reports the result of a change, with an Undo button where possible.

import { describeError } from "./api.js";
import { focusTrail, restoreFocus } from "./focus.js";
import { html, signal, useEffect, useRef } from "./library.js";
import { reloadResources } from "./polling.js";
import { loadPool, refreshFeatures } from "./state.js";

const VISIBLE_MS = 20_000;

const currentToast = signal(null);

/** Show a result with its `notes`, and reload all data. `undo` reverts the change. Given the focus trail `back`, a toast with Undo takes the focus. */
export function showToast({ message, notes, undo, bad }, back) {
  currentToast.value = message ? { message, notes, undo, bad, back: back ?? focusTrail(), takesFocus: Boolean(undo && back) } : null;
  reloadResources();
  Promise.allSettled([loadPool(), refreshFeatures()]);
}

export function Toast() {
  const button = useRef(null);
  const { message, notes = [], undo, bad, back, takesFocus } = currentToast.value ?? {};
  useEffect(() => {
    if (takesFocus) button.current.focus();
    const timer = message && !undo && !bad && !notes.length && setTimeout(() => (currentToast.value = null), VISIBLE_MS);
    return () => clearTimeout(timer);
  }, [currentToast.value]);
  const dismiss = () => {
    currentToast.value = null;
    restoreFocus(back);
  };
  const runUndo = () => {
    dismiss();
    undo().then(
      () => showToast({ message: "Change undone." }, back),
      (error) => showToast({ message: `Undo failed: ${describeError(error)}`, undo: error.status !== 412 && undo, bad: true }, back),
    );
  };
  return html`<div class=${message ? "done" : "unseen"}>
    <div role="status">
      <p class=${bad && "bad"}>${message}</p>
      ${notes.length > 0 && html`<ul class="small" aria-label="Notes on this change" tabindex="0">${notes.map((line) => html`<li>${line}</li>`)}</ul>`}
    </div>
    ${undo && html`<button onClick=${runUndo}>Undo</button>`}
    ${message && html`<button ref=${button} onClick=${dismiss}>Close</button>`}
  </div>`;
}
