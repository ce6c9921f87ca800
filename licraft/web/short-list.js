// A list of lines that shows the first few, with a button to show all.

import { formatNumber } from "./format.js";
import { html, useState } from "./library.js";

/** `item` renders one element of `all`. `none` is the text for an empty list. */
export function ShortList({ all, initial, item, none }) {
  const [expanded, setExpanded] = useState(false);
  if (!all.length) return html`<p class="soft small">${none}</p>`;
  const shown = expanded ? all : all.slice(0, initial);
  return html`<ul class="lines">${shown.map((each) => html`<li>${item(each)}</li>`)}</ul>
    ${
      all.length > initial &&
      html`<p class="shown">
        ${formatNumber(shown.length)} of ${formatNumber(all.length)}
        <button onClick=${() => setExpanded(!expanded)}>${expanded ? "Show fewer" : "Show all"}</button>
      </p>`
    }`;
}
