// Sites: a parent pool's list of them, and a site's connection to its parent. Each has a view of its own
// and a summary on the overview.

import { apiRequest, canChange, canSeeLicenseAndPolicy } from "./api.js";
import { ChangeForm, openEditor } from "./dialog.js";
import { capitalize, formatCount, formatDuration, formatList, formatNumber, formatTime } from "./format.js";
import { html, useMemo, useState } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";
import { updateView, view, viewUrl } from "./router.js";
import { openAddSiteDialog, openLimitsDialog, sitePath } from "./site-dialogs.js";
import { describeSite, siteStateClass } from "./site-text.js";
import { pool } from "./state.js";
import { Table } from "./table.js";

const MAX_SUMMARIZED = 6;
const FILTER_ABOVE = 10;

const isRelevant = ({ kind }) => kind === "administration" || kind === "trouble";
const useSites = () => useResource("v1/sites", isRelevant);
const useParent = () => useResource("v1/parent", isRelevant);

/** The label of the view in the navigation, or nothing if the pool is no site and has none. */
export const sitesLabel = () => canSeeLicenseAndPolicy() && (pool.value.site ? "Parent pool" : pool.value.sites && "Sites");

const urgency = (site) => ["bad", "wait", "soft"].indexOf(siteStateClass(site));
const SiteLink = ({ name }) => html`<a href=${viewUrl({ page: "sites", of: name })}><b>${name}</b></a>`;
const SiteState = ({ site }) => html`<span class=${siteStateClass(site)}>${describeSite(site)}</span>`;

/** The overview's list of sites. Those with a problem come first. */
export function SitesSummary() {
  const resource = useSites();
  const all = resource.result?.sites ?? [];
  const shown = all.toSorted((a, b) => urgency(a) - urgency(b)).slice(0, MAX_SUMMARIZED);
  return html`<h3>Sites</h3>
    <ul class="lines sites" aria-label="Sites">
      ${shown.map((site) => html`<li key=${site.name}><${SiteLink} name=${site.name} /> <${SiteState} site=${site} /></li>`)}
      ${all.length > shown.length && html`<li><a href=${viewUrl({ page: "sites" })}>Show all ${formatNumber(all.length)} sites</a></li>`}
    </ul>
    <${LoadStatus} resource=${resource} what="the sites" />`;
}

/** The overview's line about the parent pool. */
export function ParentSummary() {
  const resource = useParent();
  return html`<h3>Parent pool</h3>
    <ul class="lines sites" aria-label="Parent pool">
      <li>
        <a href=${viewUrl({ page: "sites" })}><b>${pool.value.parent}</b></a>
        ${resource.result && html`<${SiteState} site=${resource.result} />`}
      </li>
    </ul>
    <${LoadStatus} resource=${resource} what="the connection" quiet />`;
}

export const SitesView = () => html`<${pool.value.site ? ParentView : SiteList} />`;

const sum = (site, field) => site.features.reduce((total, each) => total + each[field], 0);
const numberColumn = (title, value, kind = "number") => ({ title, kind, value, cell: (row) => formatNumber(value(row)) });

const SITE_COLUMNS = [
  { title: "Site", kind: "text", value: (site) => site.name, cell: ({ name }) => html`<${SiteLink} name=${name} />` },
  { title: "Status", kind: "wraps", value: urgency, cell: (site) => html`<${SiteState} site=${site} />` },
  numberColumn("Leased", (site) => sum(site, "leased"), "number wide"),
  numberColumn("In use", (site) => sum(site, "in_use"), "number wide"),
];

function SiteList() {
  const resource = useSites();
  const { of, text = "", by } = view.value;
  const { sites = [], restrictions = [] } = resource.result ?? {};
  const rows = useMemo(
    () => sites.filter(({ name }) => name.toLowerCase().includes(text.trim().toLowerCase())).map((site) => ({ ...site, id: site.name })),
    [resource.result, text],
  );
  const chosen = sites.find(({ name }) => name === of);
  const connected = sites.filter(({ state }) => state === "connected").length;
  return html`<h1 class="heading">Sites</h1>
    ${chosen && html`<${SiteDetails} site=${chosen} />`}
    <section class="box everybody">
      <div class="title">
        <h2>${resource.result ? `${formatNumber(connected)} of ${formatCount(sites.length, "site")} connected` : "All sites"}</h2>
        ${
          (sites.length > FILTER_ABOVE || text) &&
          html`<input
            type="search"
            placeholder="Filter by name"
            aria-label="Filter the sites"
            maxlength="100"
            value=${text}
            onInput=${(event) => updateView({ text: event.target.value }, { typing: true })}
          />`
        }
      </div>
      <${LoadStatus} resource=${resource} what="the sites" />
      ${
        rows.length > 0 &&
        html`<${Table} label="Sites" columns=${SITE_COLUMNS} rows=${rows} whole sort=${by || "status"} onSort=${(by) => updateView({ by }, { typing: true })} />`
      }
      ${canChange() && html`<p class="shown"><button onClick=${() => openAddSiteDialog()}>Add site</button></p>`}
    </section>
    <${Restrictions} title="Not available at sites" all=${restrictions} />`;
}

function SiteDetails({ site }) {
  const { name, state, features, withheld_until: withheldUntil } = site;
  const holds = withheldUntil || features.some((each) => each.leased || each.earlier);
  return html`<section class="box site" aria-label=${`Site ${name}`}>
    <h2>${name}</h2>
    <p class=${siteStateClass(site)}>${capitalize(describeSite(site))}.</p>
    ${state === "not_joined" && html`<p>At the site, create a pool with <code>licraft init --site</code>, start it, and run <code>licraft site join ${name}.site</code>.</p>`}
    <${LeasedFeatures} site=${site} />
    ${
      canChange() &&
      html`<p class="orders">
        <button onClick=${() => openLimitsDialog(name)}>Edit limits</button>
        ${state === "revoked" && html`<button onClick=${() => openAddSiteDialog(site)}>New site file</button>`}
        ${state !== "revoked" && html`<button onClick=${() => confirmRevoke(name)}>Revoke credential</button>`}
        ${holds ? html`<button onClick=${() => openEditor(sitePath(name), null, WriteOffDialog)}>Write off</button>` : html`<button onClick=${() => confirmRemove(name)}>Remove</button>`}
      </p>`
    }
  </section>`;
}

function ParentView() {
  const resource = useParent();
  const link = resource.result;
  return html`<h1 class="heading">${pool.value.site}, a site of ${pool.value.parent}</h1>
    <${LoadStatus} resource=${resource} what="the connection" />
    ${
      link &&
      html`<section class="box site" aria-label="Connection">
          <p class=${siteStateClass(link)}>${capitalize(describeSite(link))}.</p>
          ${link.error && html`<p>The last attempt failed: <bdi>${link.error}</bdi></p>`}
          <${LeasedFeatures} site=${link} />
          <p class="soft small">
            The parent is at ${link.urls.join(", ")}${link.proxy && `, through the proxy ${link.proxy}`}. The license, the policy and
            this site's limits are managed there.
          </p>
        </section>
        <${Restrictions} title="Not available at this site" all=${link.restrictions} />`
    }`;
}

const FEATURE_COLUMNS = [
  { title: "Feature", kind: "text", value: (row) => row.feature, cell: ({ feature }) => html`<a href=${viewUrl({ feature })}>${feature}</a>` },
  { ...numberColumn("Leased", (row) => row.leased), cell: (row) => (row.uncounted ? "no limit" : formatNumber(row.leased)) },
  numberColumn("In use", (row) => row.in_use),
  numberColumn("Floor", (row) => row.floor, "number wide"),
  { title: "Cap", kind: "number wide", value: (row) => row.cap ?? Number.MAX_SAFE_INTEGER, cell: ({ cap }) => (cap === null ? "none" : formatNumber(cap)) },
  { title: "Lease", kind: "number wide", value: (row) => row.lease, cell: (row) => formatDuration(row.lease) },
  { title: "Until", kind: "number", value: (row) => row.until ?? "", cell: ({ until }) => (until ? formatTime(until) : "") },
];

/** A site's seats and limits by feature, and the limits of its other features. */
function LeasedFeatures({ site: { features, defaults } }) {
  const [sort, setSort] = useState("feature");
  const limits = [
    `floor ${formatNumber(defaults.floor ?? 0)}`,
    defaults.cap === null ? "no cap" : `cap ${formatNumber(defaults.cap)}`,
    defaults.lease && `lease ${formatDuration(defaults.lease)}`,
  ];
  return html`${features.length > 0 && html`<${Table} label="Leased seats" columns=${FEATURE_COLUMNS} rows=${features} sort=${sort} onSort=${setSort} />`}
    <p class="soft small">Default limits: ${limits.filter(Boolean).join(", ")}.</p>`;
}

const Restrictions = ({ title, all }) =>
  all.length > 0 &&
  html`<section class="box side">
    <h2>${title}</h2>
    <ul class="codes">
      ${all.map(
        ({ feature, rule, line, reason }) => html`<li>
          ${line ? html`<a href=${viewUrl({ page: "policy", lines: line })}>${rule}</a>` : feature}
          <small class="soft">${capitalize(reason)}.</small>
        </li>`,
      )}
    </ul>
  </section>`;

function confirmDelete(name, part, { title, submitLabel, text, message }) {
  const send = (basedOn) => apiRequest(sitePath(name) + part, { method: "DELETE", basedOn }).then(() => ({ message }));
  openEditor(sitePath(name), null, ({ current, preview }) =>
    html`<${ChangeForm} title=${title} submitLabel=${submitLabel} dangerous preview=${preview} onConfirm=${() => send(current)}><p>${text}</p><//>`);
}

const confirmRevoke = (name) =>
  confirmDelete(name, "/credential", {
    title: `Revoke the credential of ${name}?`,
    submitLabel: "Revoke",
    text: "The site keeps its seats until its lease ends, and then its users lose them. To connect it again, it needs a new site file.",
    message: `Revoked the credential of ${name}.`,
  });

const confirmRemove = (name) =>
  confirmDelete(name, "", { title: `Remove the site ${name}?`, submitLabel: "Remove", text: "Its limits are deleted, and its credential stops working.", message: `Removed the site ${name}.` });

function WriteOffDialog({ current, preview }) {
  const { name, state, features, withheld_until: withheldUntil } = current;
  const until = [withheldUntil, ...features.flatMap((each) => [each.until, each.earlier_until])].filter(Boolean).sort().at(-1);
  const onConfirm = async ({ earlier }) => {
    const { freed, protected: kept = [] } = await apiRequest(`${sitePath(name)}/write-off`, { method: "POST", body: { earlier: Boolean(earlier?.checked) }, basedOn: current });
    const rest = kept.length ? ` The vendor forbids it for seats of ${formatList(kept)}, which stay leased.` : "";
    return { message: `Wrote off ${formatCount(freed, "seat")} of ${name}.${rest}` };
  };
  return html`<${ChangeForm} title=${`Write off the seats of ${name}?`} submitLabel="Write off" dangerous preview=${preview} onConfirm=${onConfirm}>
    <p>
      Do this only if the site's servers are lost. The seats become available immediately. If those servers are still
      running, they can use the same seats until ${formatTime(until)}, so usage may exceed your license.
    </p>
    ${state === "connected" && html`<p class="wait">${name} is connected.</p>`}
    ${features.some((each) => each.earlier) && html`<label class="inline"><input type="checkbox" name="earlier" defaultChecked />Only the seats of its earlier pool</label>`}
  <//>`;
}
