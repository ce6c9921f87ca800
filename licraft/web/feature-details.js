// The details of an expanded feature: holders, queue, denials and seat distribution.

import { canAudit, canChange, canSeeLicenseAndPolicy, canSeeNames } from "./api.js";
import { Contact } from "./contact.js";
import { DenialList } from "./denial-list.js";
import { deniedToday } from "./denials.js";
import { Distribution } from "./distribution.js";
import { formatDate, formatExpiry } from "./format.js";
import { HistoryChart } from "./history-chart.js";
import { Holders, useHolders } from "./holders.js";
import { html } from "./library.js";
import { openLicenseDialog } from "./license-dialog.js";
import { NamedUsers } from "./named-users.js";
import { FeatureRules } from "./policy.js";
import { LoadStatus, useResource } from "./polling.js";
import { Bookings, OfflineSeats, useBookings, useOffline } from "./pool-held-seats.js";
import { OtherPrices, ProductTable } from "./price-list.js";
import { describeCode, isAbout } from "./products.js";
import { FeatureQueue } from "./queue.js";
import { ReleaseRequests, useReleaseRequests } from "./release-requests.js";
import { updateView, view, viewUrl } from "./router.js";
import { capacity, formatAmount, freeSeats, isFull } from "./seat-counts.js";
import { OmittedAtSites } from "./site-coverage.js";
import { pool, rowOf } from "./state.js";

const HOUR_MS = 3_600_000;

/** On a phone the sections are stacked, with waiting and denied requests first. */
export function FeatureDetails({ seats }) {
  const name = seats.feature;
  const own = (item) => isAbout(item, name);
  // The URL may name a product that this feature pays for. Then only its holders are listed.
  const selected = rowOf(view.value.feature) === name ? view.value.feature : name;
  return html`<${ProductTable} seats=${seats} selected=${selected} />
  ${seats.named_users && canSeeNames() && html`<${NamedUsers} seats=${seats} />`}
  <div class="open" tabindex="-1">
    <div class="side wanting">
      <${FeatureQueue} name=${name} />
      <${OtherPrices} seats=${seats} />
      <${DenialList} all=${deniedToday.value.get(name)} feature=${name} />
      <${ReleaseRequests} title="Release requests" all=${useReleaseRequests().filter(own)} />
      <${Contact} feature=${name} />
    </div>
    <${FeatureHolders} seats=${seats} name=${selected} />
    <div class="side">
      <${Bookings} resource=${useBookings()} test=${own} />
      <${OfflineSeats} resource=${useOffline()} test=${own} />
      ${
        seats.at_sites > 0 &&
        canSeeLicenseAndPolicy() &&
        html`<p class="small"><a href=${viewUrl({ page: "sites" })}>Sites use ${seats.counts.in_use_at_sites} of ${formatAmount(seats, seats.counts.at_sites, "leased")}</a></p>`
      }
      <${OmittedAtSites} />
      <${HistoryChart} name=${name} />
      ${canAudit() && html`<p class="small"><a href=${viewUrl({ page: "use", of: name })}>Usage in the last 30 days</a></p>`}
      <${Distribution} seats=${seats} />
      ${canSeeNames() && html`<${FeatureRules} name=${name} />`}
      ${canSeeLicenseAndPolicy() && html`<${FeatureLicense} name=${name} />`}
    </div>
  </div>`;
}

/** The holders of `name`, which is the feature itself or a product that it pays for. */
function FeatureHolders({ seats, name }) {
  const search = (canSeeNames() && view.value.feature === name && view.value.user) || "";
  const nobody = !seats.counts.taken && freeSeats(seats) === capacity(seats) && !isFull(seats) ? `No holders: all ${seats.counts.unit}s are free.` : "No online checkouts.";
  return html`<div class="holders">
    <div class="title">
      ${
        name === seats.feature
          ? html`<h3>Holders</h3>`
          : html`<h3>Holders of ${name} <a href=${viewUrl({ feature: seats.feature })}>Show all products</a></h3>`
      }
      ${
        canSeeNames()
          ? html`<input
              type="search"
              placeholder="Filter by user or host"
              aria-label=${`Filter the holders of ${name} by user or host`}
              maxlength="100"
              value=${search}
              onInput=${(event) => updateView({ feature: name, user: event.target.value }, { typing: true })}
            />`
          : html`<small class="soft">Sign in to see names.</small>`
      }
    </div>
    <${Holders}
      resource=${useHolders(name, search)}
      feature=${name}
      label=${`Holders of ${name}`}
      emptyText=${search ? `No user or host matches “${search}”.` : nobody}
    />
  </div>`;
}

const CodeStatus = ({ status }) =>
  !["valid", "not_started"].includes(status) && html`, <span class="bad">${status.replaceAll("_", " ")}</span>`;

/** The license codes that provide a feature's seats, and the price codes that it has a part in. */
function FeatureLicense({ name }) {
  const resource = useResource("v1/license", ({ kind }) => kind === "license", {
    intervalMs: HOUR_MS,
    cacheKey: pool.value.license.sequence,
  });
  const codes = resource.result?.codes.filter((code) => code.feature === name || code.paid_with === name) ?? [];
  return html`<h3>
      ${pool.value.site ? `Leased from ${pool.value.parent}` : "License"}
      ${canChange() && !pool.value.site && html`<button onClick=${openLicenseDialog}>Renew or add</button>`}
    </h3>
    <ul class="codes">
      ${codes.map(
        (code) => html`<li key=${code.id}>
          ${describeCode(code, false)}${pool.value.site && " of a code"} ${code.status === "not_started" && `from ${formatDate(code.starts)} `}
          ${code.expires ? `until ${formatExpiry(code.expires)}` : !code.cancels && "with no expiration"}
          ${!code.cancels && html`<${CodeStatus} status=${code.status} />`}
          <small class="soft">Vendor ${code.vendor}, code ${code.id}</small>
        </li>`,
      )}
    </ul>
    <${LoadStatus} resource=${resource} what="the license" />`;
}
