// Entry point: renders the current view and starts the background updates.

import { canAudit, canSeeLicenseAndPolicy, role } from "./api.js";
import { AuditLogView } from "./audit-log.js";
import { DemoHint } from "./demo-controls.js";
import { watchDenials } from "./denials.js";
import { Dialog } from "./dialog.js";
import { runFailover } from "./failover.js";
import { FeatureList } from "./feature-list.js";
import { watchFocus } from "./focus.js";
import { Header, poolName } from "./header.js";
import { headline } from "./headline.js";
import { HoldersView } from "./holders-view.js";
import { computed, effect, html, printable, render } from "./library.js";
import { LicenseView } from "./license-view.js";
import { RecentActivity, ServersPanel } from "./overview-panels.js";
import { PolicyView } from "./policy.js";
import { view } from "./router.js";
import { SearchHints, SearchResults, UnresponsiveResults } from "./search-results.js";
import { currentSearch } from "./search.js";
import { ServersView } from "./servers.js";
import { Settings } from "./settings.js";
import { SetupChecklist } from "./setup-checklist.js";
import { openSignInDialog, SignIn } from "./signin.js";
import { SitesView } from "./sites.js";
import { pool, staleSince, startPolling, unreachableSince } from "./state.js";
import { StatusSummary } from "./status-summary.js";
import { streamEvents } from "./stream.js";
import { Toast } from "./toast.js";
import { UsageView } from "./usage.js";

const MIN_SEARCH_CHARS = 2;

function Overview() {
  const searches = (view.value.find || "").trim().length >= MIN_SEARCH_CHARS;
  const { text, filter, is } = currentSearch.value;
  return html`<${StatusSummary} brief=${searches} />
    ${!searches && html`<${DemoHint} /><${SetupChecklist} />`}
    ${is.includes("silent") ? html`<${UnresponsiveResults} />` : (filter || text.length >= MIN_SEARCH_CHARS) && html`<${SearchResults} search=${text} filter=${filter} />`}
    ${searches && html`<${SearchHints} />`}
    <${FeatureList} />
    <div class="below" tabindex="-1"><h2 class="unseen">Pool</h2><${ServersPanel} /><${RecentActivity} /></div>`;
}

/** The component of each view, and a function that checks whether the user may see it. */
const VIEWS = new Map([
  ["holders", [HoldersView, () => true]],
  ["use", [UsageView, () => true]],
  ["license", [LicenseView, canSeeLicenseAndPolicy]],
  ["policy", [PolicyView, canSeeLicenseAndPolicy]],
  ["sites", [SitesView, canSeeLicenseAndPolicy]],
  ["servers", [ServersView, () => true]],
  ["log", [AuditLogView, canAudit]],
  ["settings", [Settings, canAudit]],
]);

const AccessDenied = () =>
  html`<h1 class="heading">You do not have permission to see this view</h1>
    <button onClick=${openSignInDialog}>Sign in</button>`;

function App() {
  // Once data has been loaded, keep showing it even if the server fails or the token is revoked.
  if (role.value === "" && !pool.value) return html`<${SignIn} />`;
  if (!pool.value || role.value === undefined) {
    const message = unreachableSince.value
      ? "The server is not responding. Retrying…"
      : "Loading…";
    return html`<main><p class="nothing" role="status">${message}</p></main>`;
  }
  const [View, allowed] = VIEWS.get(view.value.page) ?? [Overview, () => true];
  const stale = staleSince.value || role.value === "";
  return html`<${Header} />
    <main class=${stale ? "old" : ""}><${allowed() ? View : AccessDenied} /></main>
    <${Toast} />
    <${Dialog} />`;
}

effect(() => {
  document.documentElement.classList.toggle("wall", Boolean(view.value.wall));
  if (!pool.value) return;
  const { bad, rest } = headline();
  document.title = printable(`${poolName()}: ${bad || rest}`);
});

/** Scroll to the top when the user switches to another view. */
const kindOfView = computed(() => `${view.value.page} ${Boolean(view.value.wall)} ${view.value.page === "servers" && Boolean(view.value.of)}`);
kindOfView.subscribe(() => scrollTo(0, 0));

render(html`<${App} />`, document.body);
startPolling();
streamEvents();
watchDenials();
watchFocus();
runFailover();
