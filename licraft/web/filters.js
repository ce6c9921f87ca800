// A row of filters above a list. The chosen one is in the address.

import { address, view } from "./address.js";
import { html } from "./library.js";

/** `all` has the label of each filter; `children` stand at the end of the row. */
export const Filters = ({ all, children }) =>
  html`<nav class="filters" aria-label="Filters">
    ${Object.entries(all).map(
      ([show, label]) => html`<a
        href=${address({ ...view.value, feature: "", show })}
        aria-current=${show === (view.value.show || "") ? "true" : undefined}
      >${label}</a>`,
    )}
    ${children}
  </nav>`;
