// The header of every view: pool name, product version, navigation, search box and connection status.

import { openOwnTokenDialog } from "./administrators.js";
import {
  baseUrl,
  canAudit,
  canChange,
  canSeeLicenseAndPolicy,
  canSeeNames,
  me,
  role,
  roleLabel,
  signedIn,
  signInError,
  signOut,
  tokenRejected,
} from "./api.js";
import { originalServer, reachableServer } from "./failover.js";
import { formatTime } from "./format.js";
import { html } from "./library.js";
import { search, view, viewUrl } from "./router.js";
import { openSignInDialog } from "./signin.js";
import { sitesLabel } from "./sites.js";
import { hasOneServer, online, pool, staleSince, unreachableSince } from "./state.js";
import { live, streamLimitReached } from "./stream.js";

export const poolName = () => pool.value.shown_as || pool.value.pool;

export function Header() {
  const { page, find = "", wall } = view.value;
  const pages = [
    ["", "Overview"],
    ["holders", "Holders"],
    canAudit() && ["use", "Usage"],
    canSeeLicenseAndPolicy() && !pool.value.site && ["license", "License"],
    canSeeLicenseAndPolicy() && ["policy", "Policy"],
    sitesLabel() && ["sites", sitesLabel()],
    canAudit() && ["servers", hasOneServer.value ? "Server" : "Servers"],
    canAudit() && ["log", "Audit log"],
    canAudit() && ["settings", "Settings"],
  ].filter(Boolean);
  const signed = signedIn() && !tokenRejected.value;
  const { name, subject } = me.value;
  const searchLabel = canSeeNames() ? "Search users, hosts and features" : "Search features and servers";
  return html`<header>
    <div class="brand"><b>${poolName()}</b><small class="soft">licraft ${pool.value.version}</small></div>
    <span class="printed">${formatTime(staleSince.value || undefined, { withYear: true })}</span>
    ${
      !wall &&
      html`<nav aria-label="Views">
          ${pages.map(
            ([to, label]) =>
              html`<a href=${viewUrl({ page: to })} aria-current=${to === page ? "page" : undefined}>${label}</a>`,
          )}
        </nav>
        <input
          type="search"
          placeholder=${searchLabel}
          aria-label=${searchLabel}
          maxlength="100"
          value=${find}
          onInput=${(event) => search(event.target.value)}
        />`
    }
    <${ConnectionStatus} />
    ${wall && html`<a class="soft small leave" href=${viewUrl({ ...view.value, wall: "" })}>Exit wall display</a>`}
    ${!wall && name && html`<small>${name}${!canChange() && ` (${roleLabel(role.value)})`}</small>`}
    ${!wall && subject && html`<button onClick=${openOwnTokenDialog}>Create token</button>`}
    ${!wall && !canChange() && !name && html`<button onClick=${openSignInDialog}>${signed ? "Switch token" : "Sign in"}</button>`}
    ${!wall && signed && html`<button onClick=${signOut}>Sign out</button>`}
    <${WarningBanner} />
  </header>`;
}

function ConnectionStatus() {
  const stale = staleSince.value || role.value === "";
  const state = live.value ? "live" : streamLimitReached.value ? "polling" : "connecting";
  const source = baseUrl.value && originalServer.value !== pool.value.server ? ` from ${pool.value.server}` : "";
  const good = !stale && (live.value || streamLimitReached.value);
  return html`<small class=${good ? "live" : "live lost"} role="status">${stale ? "not live" : state + source}</small>`;
}

/** A banner that explains why the data is stale or comes from another server. */
function WarningBanner() {
  const { server, servers } = pool.value;
  const other = reachableServer.value;
  // Once the pool has marked that server as down, the views report it.
  const isOriginalDown = servers.some(({ name, state }) => name === originalServer.value && state === "down");
  let message = null;
  if (tokenRejected.value || signInError.value) {
    message = html`${signInError.value || tokenRejected.value}${" "}
      <button onClick=${openSignInDialog}>Sign in again</button>`;
  } else if (role.value === "") {
    message = "Guest access has been turned off. Sign in to see current data.";
  } else if (unreachableSince.value) {
    const since = formatTime(unreachableSince.value, { seconds: true });
    message = html`${online.value ? `${server} has not responded` : "This device has been offline"} since ${since}.
      Updates resume automatically when a server responds.${" "}
      ${other && html`<a href=${`${other.url}/${viewUrl(view.value)}`}>${other.name} is reachable: sign in there.</a>`}`;
  } else if (baseUrl.value && originalServer.value !== server && !isOriginalDown) {
    message = `${originalServer.value} is not responding. Showing data from ${server}.`;
  }
  return html`<p class=${message ? "warning" : "unseen"} role="status">${message}</p>`;
}
