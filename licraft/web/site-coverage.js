// How the lists at a parent pool include its sites, and say which ones they leave out.

import { formatList } from "./format.js";
import { html } from "./library.js";
import { pool } from "./state.js";

const MAX_NAMES = 10;

const REASONS = {
  no_contact: "no contact",
  no_response: "no response in time",
  old_release: "the site runs an older release",
  busy: "too many requests for sites",
};

/** Build the query string of a list that includes the pool's sites. */
export const queryWithSites = (parameters) => new URLSearchParams({ ...parameters, ...(pool.value.sites && { sites: true }) });

/** ` at lyon` for a checkout or request at a site, or else "". */
export const siteSuffix = ({ site }) => (site ? ` at ${site}` : "");

/** Name the sites that are missing from a list's `result`. Guests may get no names. */
export const UnreachedSites = ({ result, what }) =>
  [...Map.groupBy(result?.unreached ?? [], (each) => each.reason)].map(([reason, some]) => {
    const names = formatList(some.map((each) => each.site).filter(Boolean), MAX_NAMES);
    return html`<p key=${reason} class="wait small">${what} at ${names || "some sites"} are not included: ${REASONS[reason] ?? reason}.</p>`;
  });

export const OmittedAtSites = () =>
  pool.value.sites > 0 && html`<p class="soft small">Denials, offline seats and bookings at sites are not listed here.</p>`;
