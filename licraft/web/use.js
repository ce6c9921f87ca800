// The view "Use": how many seats were paid for, wanted and enough.

import { html } from "./library.js";

export function Use() {
  return html`<section class="use">
    <h1>How many seats are enough?</h1>
    <p><code>licraft report usage</code> says it for 30 days or 12 months.</p>
  </section>`;
}
