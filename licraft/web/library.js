// The libraries of the page, under one name each: only this file knows their versions.

import { h, render } from "./vendor/preact-11.3.0.js";
import htm from "./vendor/htm-3.1.1.js";

export { render };
export { default as UPlot } from "./vendor/uplot-1.6.32.js";
export { useEffect, useMemo, useRef, useState } from "./vendor/preact-hooks-11.3.0.js";
export { batch, computed, effect, signal } from "./vendor/signals-2.11.4.js";

/** Control and direction characters; lines stay lines. */
const INVISIBLE = /[^\P{C}\n\t]|[\p{Zl}\p{Zp}]/gu;
/** The attributes that people read or hear. */
const READ = ["title", "aria-label", "placeholder"];

/** A text with a space for each character that would turn its surroundings round, or hide. */
export const printable = (text) => text.replace(INVISIBLE, " ");

const shown = (value) =>
  typeof value === "string" ? printable(value) : Array.isArray(value) ? value.map(shown) : value;

/** An element whose texts are printable; components get theirs as they are. */
function element(type, props, ...children) {
  if (typeof type !== "string") return h(type, props, ...children);
  const own = { ...props };
  for (const name of READ) if (name in own) own[name] = shown(own[name]);
  return h(type, own, ...children.map(shown));
}

/** Makes elements of a template. What stands in `${}` is text, whatever it holds. */
export const html = htm.bind(element);
