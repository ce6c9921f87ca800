// Re-exports the vendored libraries, so that no other module depends on their version numbers.

import { h, render } from "./vendor/preact-11.3.0.js";
import htm from "./vendor/htm-3.1.1.js";

export { render };
export { default as UPlot } from "./vendor/uplot-1.6.32.js";
export { useEffect, useMemo, useRef, useState } from "./vendor/preact-hooks-11.3.0.js";
export { batch, computed, effect, signal } from "./vendor/signals-2.12.0.js";
/** Only a pool with company sign-in loads this library. */
export const importOauth = () => import("./vendor/oauth4webapi-3.8.11.js");

/** Control and bidirectional formatting characters, except newline and tab. */
const INVISIBLE = /[^\P{C}\n\t]|[\p{Zl}\p{Zp}]/gu;
/** Attributes whose text is displayed or read out by screen readers. */
const TEXT_ATTRIBUTES = ["title", "aria-label", "placeholder"];

/** Replace characters that are invisible or could reverse the surrounding text with spaces. */
export const printable = (text) => text.replace(INVISIBLE, " ");

const sanitize = (value) =>
  typeof value === "string" ? printable(value) : Array.isArray(value) ? value.map(sanitize) : value;

/** Create an element, sanitizing the text of DOM elements. Props of components are passed unchanged. */
function element(type, props, ...children) {
  if (typeof type !== "string") return h(type, props, ...children);
  const own = { ...props };
  for (const name of TEXT_ATTRIBUTES) if (name in own) own[name] = sanitize(own[name]);
  return h(type, own, ...children.map(sanitize));
}

/** The template tag for markup. Interpolated strings are always treated as text, never as HTML. */
export const html = htm.bind(element);
