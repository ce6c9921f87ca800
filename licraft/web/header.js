// The head of every view: the pool's name, the views, the one field, and whether the picture is true.

import { address, search, view } from "./address.js";
import {
  base,
  mayAudit,
  mayChange,
  me,
  READER,
  role,
  seesFiles,
  seesNames,
  signedIn,
  signOut,
  tokenLost,
} from "./api.js";
import { home, reachable } from "./elsewhere.js";
import { html } from "./library.js";
import { askForToken } from "./signin.js";
import { asOf, online, pool, silentSince } from "./state.js";
import { crowded, live } from "./stream.js";
import { moment } from "./words.js";

export const poolName = () => pool.value.shown_as || pool.value.pool;

export function Header() {
  const { page, find = "", wall } = view.value;
  const pages = [
    ["", "Now"],
    ["holders", "Holders"],
    mayAudit() && ["use", "Use"],
    seesFiles() && ["policy", "Policy"],
    mayAudit() && ["servers", "Servers"],
    mayAudit() && ["log", "Log"],
    mayAudit() && ["settings", "Settings"],
  ].filter(Boolean);
  const signed = signedIn() && !tokenLost.value;
  const { name } = me.value;
  const asks = seesNames() ? "Who are you, or what do you look for?" : "Find a feature or server";
  return html`<header>
    <b>${poolName()}</b>
    <span class="printed">${moment(asOf.value || undefined, { withYear: true })}</span>
    ${
      !wall &&
      html`<nav aria-label="Views">
          ${pages.map(
            ([to, label]) =>
              html`<a href=${address({ page: to })} aria-current=${to === page ? "page" : undefined}>${label}</a>`,
          )}
        </nav>
        <input
          type="search"
          placeholder=${asks}
          aria-label=${asks}
          maxlength="100"
          value=${find}
          onInput=${(event) => search(event.target.value)}
        />`
    }
    <${Live} />
    ${wall && html`<a class="soft small leave" href=${address({ ...view.value, wall: "" })}>Leave the wall view</a>`}
    ${!wall && signed && name && html`<small>${name}${role.value === READER && ", reads"}</small>`}
    ${!wall && !mayChange() && !(signed && name) && html`<button onClick=${askForToken}>${signed ? "Another token" : "Sign in"}</button>`}
    ${!wall && signed && html`<button onClick=${signOut}>Sign out</button>`}
    <${Warning} />
  </header>`;
}

function Live() {
  const old = asOf.value || role.value === "";
  const state = live.value ? "live" : crowded.value ? "read each few seconds" : "connecting";
  const good = !old && (live.value || crowded.value);
  return html`<small class=${good ? "live" : "live lost"} role="status">${old ? "not live" : state}</small>`;
}

/** Says why the picture is old, or comes from another server. */
function Warning() {
  const { server } = pool.value;
  const other = reachable.value;
  let said = null;
  if (tokenLost.value) {
    said = html`Your token is no longer valid: it was changed or withdrawn.${" "}
      <button onClick=${askForToken}>Sign in again</button>`;
  } else if (role.value === "") {
    said = "The pool is no longer shown without a token.";
  } else if (silentSince.value) {
    const since = moment(silentSince.value, { seconds: true });
    said = html`${online.value ? `${server} is silent` : "This machine has no network, and has heard nothing"} since ${since}. The
      page goes on by itself when a server answers.${" "}
      ${other && html`<a href=${`${other.url}/${address(view.value)}`}>${other.name} answers: sign in there.</a>`}`;
  } else if (base.value && home.value !== server) {
    said = `${home.value} did not answer, so ${server} shows the pool.`;
  }
  return html`<p class=${said ? "warning" : "unseen"} role="status">${said}</p>`;
}
