// The top of the overview: headline, statistics, a recent failover and alerts.

import { AlertList, currentAlerts } from "./alerts.js";
import { myName } from "./api.js";
import { FailoverNote, recentFailover, useFailovers } from "./failover-records.js";
import { headline, statisticsLine } from "./headline.js";
import { html } from "./library.js";
import { ReleaseRequests, useReleaseRequests } from "./release-requests.js";

export function StatusSummary({ brief }) {
  const { bad, rest } = headline();
  const mine = useReleaseRequests().filter(({ client }) => client.user && client.user === myName());
  const failovers = useFailovers();
  const failover = !brief && recentFailover(failovers);
  const alerts = currentAlerts().filter(({ kind }) => !(brief && kind === "advice"));
  // The headline names the down server, and the note has the rest of its alert.
  const covered = failover && !failover.returned_at && alerts.find(({ code, about }) => code === "server_down" && about === failover.server);
  return html`<section class=${brief ? "say brief" : "say"}>
    <h1 aria-live="polite">${bad && html`<span class="bad">${bad}</span> `}${rest}</h1>
    <p>${statisticsLine()}</p>
    ${failover && html`<${FailoverNote} record=${failover} cause=${covered?.params?.detail} />`}
    <${AlertList} all=${alerts.filter((alert) => alert !== covered)} />
    ${!brief && mine.length > 0 && html`<h2 class="unseen">Your seats</h2><${ReleaseRequests} title="Requests to release your seats" all=${mine} />`}
  </section>`;
}
