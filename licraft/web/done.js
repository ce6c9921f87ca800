// After a change: a line on what has happened, and a way back if there is one.

import { askAgain } from "./asked.js";
import { html, signal, useEffect, useRef } from "./library.js";
import { readPool, refresh } from "./state.js";

const SHOWN_MS = 20_000;

const last = signal(null);

/** Say what was done, and show it everywhere. `undo` takes it back, `back` has the focus later. */
export function tell({ said, undo, bad }, back) {
  last.value = said ? { said, undo, bad, back } : null;
  askAgain();
  Promise.allSettled([readPool(), refresh()]);
}

export function Done() {
  const button = useRef(null);
  const { said, undo, bad, back } = last.value ?? {};
  useEffect(() => {
    button.current?.focus();
    const due = said && !undo && !bad && setTimeout(() => (last.value = null), SHOWN_MS);
    return () => clearTimeout(due);
  }, [last.value]);
  const end = () => {
    last.value = null;
    back?.focus({ preventScroll: true });
  };
  const takeBack = () => {
    end();
    undo().then(
      () => tell({ said: "Undone." }, back),
      (fault) => tell({ said: `Not undone: ${fault.message}`, undo, bad: true }, back),
    );
  };
  return html`<div class=${said ? "done" : "unseen"}>
    <p role="status" class=${bad && "bad"}>${said}</p>
    ${undo && html`<button onClick=${takeBack}>Undo</button>`}
    ${said && html`<button ref=${undo && button} onClick=${end}>Close</button>`}
  </div>`;
}
