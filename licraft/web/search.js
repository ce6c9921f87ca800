// Reads the one field: a text, and filters such as `is:full`, `user:ann` and `host:ws12`.

import { view } from "./address.js";
import { computed } from "./library.js";

const FIELDS = new Map([
  ["user", "user"],
  ["host", "host"],
  ["machine", "host"],
]);
/** A name with spaces stands in quotes. */
const FILTER = /(?<=^|\s)(is|user|host|machine):\s*(?:"([^"]*)"?|(\S*))/gi;

/**
 * `is` has the names of the typed filters. With a `field`, `text` is a whole name in it, and `words`
 * are left for features; else both are the rest of the search.
 */
export function understand(find) {
  const found = { is: [], field: "", text: "" };
  const rest = find.replace(FILTER, (_, key, quoted, plain) => {
    const value = quoted ?? plain;
    if (key.toLowerCase() === "is") found.is.push(value.toLowerCase());
    else if (value) Object.assign(found, { field: FIELDS.get(key.toLowerCase()), text: value });
    return "";
  });
  const words = rest.trim();
  return { ...found, is: found.is.filter(Boolean), text: found.text || words, words };
}

const find = computed(() => view.value.find || "");
export const sought = computed(() => understand(find.value));
