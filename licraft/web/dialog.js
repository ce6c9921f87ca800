// One dialog at a time, for what changes the pool.

import { mayChange, Refused } from "./api.js";
import { tell } from "./done.js";
import { html, signal, useEffect, useRef, useState } from "./library.js";
import { signInBy, TokenFields } from "./token.js";

/** What the dialog shows: a component, or null. */
export const shown = signal(null);

/** The button that has opened the dialog, and the list around it: a change may remove the button. */
let opener;
let around;

export function open(component) {
  opener = document.activeElement;
  around = opener?.closest("[role=region], .open");
  shown.value = component;
}

export function close() {
  document.querySelector("dialog")?.close();
  shown.value = null;
}

export function Dialog() {
  const place = useRef(null);
  const content = shown.value;
  useEffect(() => {
    if (content) place.current.showModal();
  }, [content]);
  const closed = ({ target }) => target.isConnected && !target.open && close();
  return (
    content &&
    html`<dialog ref=${place} onClose=${closed} aria-labelledby="dialog"><${content} /></dialog>`
  );
}

/**
 * A form that changes something. `act` gets its fields, and returns what `tell` takes; the dialog
 * closes then, and else says what the server has said. Without `does` there is nothing to be done yet.
 * Unless it is for `anybody`, it asks for an administrator's token in place, and keeps what was typed.
 */
export function Change({ title, does, act, harm, anybody, children }) {
  const [fault, setFault] = useState("");
  const [busy, setBusy] = useState(false);
  const allowed = anybody || mayChange();
  const change = async (fields) => {
    const outcome = await act(fields);
    close();
    const back = (harm && around) || opener;
    back?.focus({ preventScroll: true });
    tell(outcome ?? {}, back);
  };
  const submit = async (event) => {
    event.preventDefault();
    setBusy(true);
    setFault("");
    try {
      const fields = event.target.elements;
      await (allowed ? change(fields) : signInBy(fields, { toChange: true }));
    } catch (problem) {
      const unknown = "No answer, so look whether it was done. Your text stays here.";
      setFault(problem instanceof Refused ? problem.message : unknown);
    }
    setBusy(false);
  };
  const button = allowed ? does : "Sign in";
  return html`<form onSubmit=${submit}>
    <h2 id="dialog">${title}</h2>
    ${children}
    ${!allowed && html`<${TokenFields} label="An administrator's token" />`}
    <p class="bad" role="alert">${fault}</p>
    <div class="buttons">
      <button type="button" onClick=${close}>Cancel</button>
      ${button && html`<button class=${harm && allowed ? "main harm" : "main"} disabled=${busy}>${button}</button>`}
    </div>
  </form>`;
}
