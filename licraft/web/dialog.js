// Modal dialogs for changing the pool. Only one is open at a time. This module owns their input, previews,
// errors, cancellation and focus.

import { apiRequest, baseUrl, canChange, describeError, me, role, roleLabel } from "./api.js";
import { focusTrail, restoreFocus } from "./focus.js";
import { html, signal, useEffect, useRef, useState } from "./library.js";
import { staleSince } from "./state.js";
import { showToast } from "./toast.js";
import { signInWithForm, TokenFields } from "./token.js";

const DEBOUNCE_MS = 500;
const PREVIEW_TIMEOUT_MS = 30_000;
const OUTCOME_UNKNOWN = "The server did not respond. Check whether the change was applied before you retry.";

/** The open dialog, or null: its `Content`, its `opener`, and the `controller` that closing it aborts. */
export const currentDialog = signal(null);
/** Counts the conflicts, each of which reloads the open dialog's previews. */
const conflicts = signal(0);

/** What `onConfirm` returns, without sending a request, if the user has changed no field. */
export const NO_CHANGE = { message: "Nothing was changed." };
/** What `onConfirm` returns if the dialog shows the result itself. */
export const KEEP_OPEN = {};

export function openDialog(Content) {
  currentDialog.value = { Content, opener: focusTrail(), controller: new AbortController() };
}

function closeDialog() {
  const { opener, controller } = currentDialog.value;
  controller.abort();
  currentDialog.value = null;
  document.querySelector("dialog").close();
  restoreFocus(opener);
}

export function Dialog() {
  const dialog = currentDialog.value;
  return dialog && html`<${dialog.Content} key=${dialog} />`;
}

const draftKey = (name) => `licraft-draft-${name}`;

export const dropDraft = (name) => sessionStorage.removeItem(draftKey(name));

/** Like `useState`, but an edited text survives Cancel and a reload, until `dropDraft`. A private key is never stored. */
export function useDraft(name, first = "") {
  const [text, setText] = useState(() => sessionStorage.getItem(draftKey(name)) ?? first);
  const saveDraft = (typed) => {
    setText(typed);
    dropDraft(name);
    try {
      if (typed !== first && !typed.includes("PRIVATE KEY")) sessionStorage.setItem(draftKey(name), typed);
    } catch {
      // Too large for session storage: it lasts only while the dialog is open.
    }
  };
  return [text, saveDraft];
}

/**
 * Load what a change would do: GET `path`, or POST the string `body` to it once the user pauses typing.
 * `load` replaces `apiRequest`. Returns `result`, `error` or `loading`, or nothing if `path` is empty.
 * A result is reloaded only for another `path` or `body`, or after a conflict, so that the user confirms
 * what they have read. A failed request is repeated after signing in or reconnecting.
 */
export function usePreview(path, body, load = apiRequest) {
  const [known, setKnown] = useState({});
  const key = `${conflicts.value} ${path} ${body}`;
  useEffect(() => {
    if (!path || (known.key === key && known.result)) return;
    let stopped = false;
    const read = async () => {
      const update = await load(path, { ...(body && { method: "POST", body }), timeoutMs: PREVIEW_TIMEOUT_MS }).then(
        (result) => ({ result }),
        (error) => ({ error: describeError(error) }),
      );
      if (!stopped) setKnown({ ...update, key });
    };
    const timer = setTimeout(read, body ? DEBOUNCE_MS : 0);
    return () => {
      stopped = true;
      clearTimeout(timer);
    };
  }, [key, role.value, baseUrl.value, !staleSince.value]);
  return known.key === key ? known : { loading: Boolean(path) };
}

/**
 * Open a dialog that edits the resource at `path`, which is loaded first unless `shown` is such a response.
 * `Form` gets that as `first`, and as `current` the one to base its change on, which a conflict reloads.
 */
export async function openEditor(path, shown, Form) {
  const first = shown?.etag ? shown : await apiRequest(path).catch((error) => showToast({ message: describeError(error), bad: true }));
  const before = conflicts.peek();
  if (!first) return;
  openDialog(() => {
    const preview = usePreview(conflicts.value > before && path);
    return html`<${Form} first=${first} current=${preview.result ?? first} preview=${preview} />`;
  });
}

/**
 * A dialog that makes a change. Render it as the root of the component that is passed to `openDialog`.
 *
 * - `onConfirm(fields, signal)` makes the change and returns the argument for `showToast`. If it throws,
 *   the dialog stays open with its input, and shows the error until the input changes.
 * - `preview` is the value of `usePreview`. There is no submit button while it loads or if it has failed,
 *   and its error is shown. `refusal` is a text that is shown instead of the button. A false `submitLabel`
 *   only hides the button.
 * - A 412 response is a conflict: the dialog shows the server's message, reloads every `usePreview`, and
 *   keeps the input. Keep the ChangeForm and its fields mounted while a preview is loading.
 * - Cancel aborts `signal`, and `apiRequest` sends nothing with an aborted signal, so pass it to every
 *   request after the first. A request that is under way completes, and a toast reports its outcome.
 * - Escape closes the dialog only if nothing has been typed.
 * - Unless `allowAnyone` is set, a user who is not an administrator is asked for a token inside the form.
 */
export function ChangeForm({ title, submitLabel, onConfirm, preview = {}, refusal, dangerous, allowAnyone, children }) {
  const [error, setError] = useState("");
  const [busy, setBusy] = useState(false);
  const [isDone, setIsDone] = useState(false);
  const [dialog, alert, edited] = [useRef(null), useRef(null), useRef(false)];
  const allowed = allowAnyone || canChange();
  const obstacle = allowed && (refusal || preview.error);
  const button = allowed ? !obstacle && !preview.loading && submitLabel : "Sign in";
  useEffect(() => {
    dialog.current.showModal();
    if (document.activeElement === alert.current) dialog.current.querySelector(".buttons button").focus();
  }, []);
  // A preview that a conflict has reloaded can push the error out of view.
  useEffect(() => void (error && alert.current.scrollIntoView({ block: "nearest" })), [error, button]);
  const submit = async (event) => {
    event.preventDefault();
    if (busy || !button) return;
    const { elements: fields } = event.target;
    const { opener, controller } = currentDialog.value;
    const { signal: canceled } = controller;
    setBusy(true);
    setError("");
    try {
      if (!allowed) return await signInWithForm(fields, { requireAdmin: true });
      const outcome = await onConfirm(fields, canceled);
      if (canceled.aborted) return showToast(outcome ?? {});
      if (outcome === KEEP_OPEN) return setIsDone(true);
      closeDialog();
      showToast(outcome ?? {}, opener);
    } catch (problem) {
      const message = describeError(problem, OUTCOME_UNKNOWN);
      if (canceled.aborted) return showToast(problem === canceled.reason ? { message: "Canceled." } : { message, bad: true });
      setError(message);
      if (problem.status === 412) conflicts.value++;
      (problem.status === 412 ? alert.current : fields.namedItem(problem.field))?.focus?.();
    } finally {
      setBusy(false);
    }
  };
  const edit = ({ target }) => {
    edited.current ||= !target.matches(":required:checked");
    setError("");
  };
  const dismiss = (event) => {
    if (!event.cancelable) return; // A file chooser was closed, or the browser insists on closing.
    event.preventDefault();
    if (edited.current && !isDone) setError("Your input has not been saved. To close this dialog anyway, choose Cancel.");
    else closeDialog();
  };
  const closed = ({ target }) => target.isConnected && currentDialog.value && closeDialog();
  return html`<dialog ref=${dialog} aria-labelledby="dialog" onKeyDown=${(event) => event.key === "Escape" && dismiss(event)} onCancel=${dismiss} onClose=${closed}>
    <form onSubmit=${submit} onInput=${edit}>
      <h2 id="dialog">${title}</h2>
      ${children}
      ${allowed && preview.loading && html`<p class="soft" role="status">Checking…</p>`}
      ${obstacle && html`<p class="bad refusal" role="status">${obstacle}</p>`}
      ${!allowed && me.value.name && html`<p class="wait">${me.value.name} (${roleLabel(role.value)}) may not make this change.</p>`}
      ${!allowed && html`<${TokenFields} label="Admin token" inPopup />`}
      <p class="bad" role="alert" tabindex="-1" ref=${alert}>${error}</p>
      <div class="buttons">
        <button type="button" onClick=${closeDialog}>${isDone ? "Close" : "Cancel"}</button>
        ${button && html`<button class=${dangerous && allowed ? "main harm" : "main"} aria-disabled=${busy}>${button}</button>`}
      </div>
    </form>
  </dialog>`;
}
