// Parses the search box: free text, and filters such as `is:full`, `user:ann` and `host:ws12`.

import { computed } from "./library.js";
import { view } from "./router.js";

const FIELDS = new Map([
  ["user", "user"],
  ["host", "host"],
  ["machine", "host"],
]);
/** Matches one filter. A value that contains spaces must be quoted. */
const FILTER = /(?<=^|\s)(is|user|host|machine):\s*(?:"([^"]*)"?|(\S*))/gi;

/**
 * Parse a search. `is` lists the `is:` filters, and `words` is the free text, which is matched against
 * feature names. If there is a `filter`, it has the `user` and `host` for the server to match, and `text`
 * names them. Otherwise `text` equals `words`.
 */
export function parseSearch(find) {
  const is = [];
  let filter;
  const rest = find.replace(FILTER, (_, key, quoted, plain) => {
    const value = quoted ?? plain;
    if (key.toLowerCase() === "is") is.push(value.toLowerCase());
    else if (value) filter = { ...filter, [FIELDS.get(key.toLowerCase())]: value };
    return "";
  });
  const words = rest.trim();
  return { is: is.filter(Boolean), filter, text: filter ? [filter.user, filter.host].filter(Boolean).join(" on ") : words, words };
}

export const withFilter = (path, filter) => (filter ? `${path}?${new URLSearchParams(filter)}` : path);

const find = computed(() => view.value.find || "");
export const currentSearch = computed(() => parseSearch(find.value));
