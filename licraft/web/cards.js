// A list of cards that shows its first ones, and all of them on request.

import { html, useState } from "./library.js";
import { figure } from "./words.js";

const FIRST = 6;

/** `card` draws one of `all`; `total` is their number if the server has sent only some. */
export function Cards({ title, all, card, kind = "plain", total = all.length }) {
  const [whole, setWhole] = useState(false);
  if (!all.length) return null;
  const shown = whole ? all : all.slice(0, FIRST);
  return html`<h3>${title}</h3>
    <ul class=${`cards ${kind}`} aria-label=${title}>
      ${shown.map((one, at) => html`<li key=${`${one.feature}/${one.id || at}`}>${card(one)}</li>`)}
    </ul>
    ${
      total > FIRST &&
      html`<p class="shown">
        ${figure(shown.length)} of ${figure(total)}
        <button onClick=${() => setWhole(!whole)}>${whole ? "Show fewer" : "Show all"}</button>
      </p>`
    }`;
}
