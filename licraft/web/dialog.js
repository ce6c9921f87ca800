// Modal dialogs for changing the pool. Only one is open at a time.

import { ApiError, canChange } from "./api.js";
import { html, signal, useEffect, useRef, useState } from "./library.js";
import { showToast } from "./toast.js";
import { signInWithForm, TokenFields } from "./token.js";

/** The component in the open dialog, or null if no dialog is open. */
export const currentDialog = signal(null);

/** What `onConfirm` returns, without sending a request, if the user has changed no field. */
export const NO_CHANGE = { message: "Nothing was changed." };

/** Focus returns to the button that opened the dialog, or to its list if the change removes the button. */
let opener;
let openerList;

export function openDialog(component) {
  opener = document.activeElement;
  openerList = opener?.closest("[role=region], .open");
  currentDialog.value = component;
}

export function closeDialog() {
  document.querySelector("dialog")?.close();
  currentDialog.value = null;
}

export function Dialog() {
  const dialogRef = useRef(null);
  const content = currentDialog.value;
  useEffect(() => {
    if (content) dialogRef.current.showModal();
  }, [content]);
  const closed = ({ target }) => target.isConnected && !target.open && closeDialog();
  return (
    content &&
    html`<dialog ref=${dialogRef} onClose=${closed} aria-labelledby="dialog"><${content} /></dialog>`
  );
}

/**
 * A dialog form that makes a change. `onConfirm` receives the form fields and returns the argument for
 * `showToast`. The dialog closes on success and shows the server's error on failure. Without a
 * `submitLabel` there is no submit button. Unless `allowAnyone` is set, a user who is not an
 * administrator is asked for an admin token inside the form, so that typed input is not lost.
 */
export function ChangeForm({ title, submitLabel, onConfirm, dangerous, allowAnyone, children }) {
  const [error, setFault] = useState("");
  const [busy, setBusy] = useState(false);
  const allowed = allowAnyone || canChange();
  const change = async (fields) => {
    const outcome = await onConfirm(fields);
    closeDialog();
    const back = (dangerous && openerList) || opener;
    back?.focus({ preventScroll: true });
    showToast(outcome ?? {}, back);
  };
  const submit = async (event) => {
    event.preventDefault();
    setBusy(true);
    setFault("");
    try {
      const fields = event.target.elements;
      await (allowed ? change(fields) : signInWithForm(fields, { requireAdmin: true }));
    } catch (problem) {
      const unknown = "The server did not respond. Check whether the change was applied before you retry. Your input has been kept.";
      setFault(problem instanceof ApiError ? problem.message : unknown);
    }
    setBusy(false);
  };
  const button = allowed ? submitLabel : "Sign in";
  return html`<form onSubmit=${submit}>
    <h2 id="dialog">${title}</h2>
    ${children}
    ${!allowed && html`<${TokenFields} label="Admin token" />`}
    <p class="bad" role="alert">${error}</p>
    <div class="buttons">
      <button type="button" onClick=${closeDialog}>Cancel</button>
      ${button && html`<button class=${dangerous && allowed ? "main harm" : "main"} disabled=${busy}>${button}</button>`}
    </div>
  </form>`;
}
