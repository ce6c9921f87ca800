// The view is in the address, `#/feature/cad?user=ann`, so that it can be sent to a colleague.

import { signal } from "./library.js";

/**
 * The view: its `page` ("" for the first one) and the parameters of the address. `feature` is
 * undefined until somebody has chosen, and "" for none.
 */
export const view = signal(read(location.hash));

addEventListener("hashchange", () => (view.value = read(location.hash)));

export function address({ page = "", feature = "", ...rest }) {
  const given = Object.entries(rest).filter(([, value]) => value);
  const query = given.length ? `?${new URLSearchParams(given)}` : "";
  return `#/${feature ? `feature/${encodeURIComponent(feature)}` : page}${query}`;
}

/** Change the view. A step that is only typing leaves no trace in the browser's history. */
export function go(next, { typing = false } = {}) {
  const to = address(next);
  if (typing) history.replaceState(null, "", to);
  else if (to !== location.hash) history.pushState(null, "", to);
  view.value = read(to);
}

/** Change some parameters of the view, and keep the others. */
export const adjust = (some, how) => go({ ...view.value, ...some }, how);

/** The feature that was open before the search began. */
let before = { feature: "" };

/** Search for a text. When it is cleared, the feature that was open is open again. */
export function search(find) {
  const typing = Boolean(view.peek().find);
  if (!typing) before = { feature: view.peek().feature };
  go(find ? { find } : before, { typing });
  if (!find) view.value = { ...view.peek(), ...before };
}

function read(hash) {
  const [path, query] = hash.split(/\?(.*)/s);
  const parts = path.split("/");
  const rest = Object.fromEntries(new URLSearchParams(query || ""));
  if (parts[1] === "feature") return { ...rest, page: "", feature: text(parts[2]) };
  return { ...rest, page: parts[1] || "", feature: hash ? "" : undefined };
}

function text(part = "") {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}
