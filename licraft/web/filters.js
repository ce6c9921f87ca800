// A row of filters above a list. The chosen one is in the address.

import { address, view } from "./address.js";
import { html } from "./library.js";
import { sought } from "./search.js";

/** `all` has the label of each filter; a click replaces a `typed` one. `children` stand at the end. */
export const Filters = ({ all, typed, children }) =>
  html`<nav class="filters" aria-label="Filters">
    ${Object.entries(all).map(
      ([show, label]) => html`<a
        href=${address({ ...view.value, feature: "", show, ...(typed && { find: sought.value.words }) })}
        aria-current=${show === (view.value.show || typed || "") ? "true" : undefined}
      >${label}</a>`,
    )}
    ${children}
  </nav>`;
