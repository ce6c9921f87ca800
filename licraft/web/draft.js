// A long text that somebody types: it outlasts its dialog and a reload, and is tried as it grows.

import { ask, base, Refused, role } from "./api.js";
import { useEffect, useState } from "./library.js";
import { asOf } from "./state.js";

const TYPED_MS = 500;

const key = (name) => `licraft-draft-${name}`;

export const dropDraft = (name) => sessionStorage.removeItem(key(name));

/** Like `useState`; the text is kept in this tab until it is dropped. */
export function useDraft(name, first = "") {
  const [text, setText] = useState(() => sessionStorage.getItem(key(name)) ?? first);
  const keep = (typed) => {
    setText(typed);
    try {
      sessionStorage.setItem(key(name), typed);
    } catch {
      dropDraft(name); // It is too long for the storage, and lasts as long as its dialog.
    }
  };
  return [text, keep];
}

/** The server's answer on a text before it counts: `found` or a `fault`, or neither while it is tried. */
export function usePreview(path, body) {
  const [known, setKnown] = useState({});
  useEffect(() => {
    if (!body) return;
    let over = false;
    const read = async () => {
      const news = await ask(path, { method: "POST", body, patience: 30_000 }).then(
        (found) => ({ found }),
        (fault) => ({ fault: fault instanceof Refused ? fault.message : "No server answers." }),
      );
      if (!over) setKnown({ ...news, body });
    };
    const due = setTimeout(read, TYPED_MS);
    return () => {
      over = true;
      clearTimeout(due);
    };
  }, [body, role.value, base.value, !asOf.value]);
  return known.body === body ? known : {};
}
