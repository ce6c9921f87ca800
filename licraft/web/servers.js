// The Servers view: the pool's servers, their allocations, and recent transfers and failovers.

import { AllocationTable } from "./allocation-table.js";
import { DemoControls, RushNote } from "./demo-controls.js";
import { FailoverNote, FailoverRecords, recentFailover, useFailovers } from "./failover-records.js";
import { canSeeLastBackup, LastBackup } from "./last-backup.js";
import { LeaderPriority } from "./leader-priority.js";
import { html } from "./library.js";
import { describeAllocation } from "./overview-panels.js";
import { view, viewUrl } from "./router.js";
import { ServerDetails } from "./server-details.js";
import { describeSeatReturn, isFailed, RoleBadge, roleOf } from "./server-state.js";
import { hasOneServer, pool } from "./state.js";
import { Transfers, useTransfers } from "./transfers.js";

export function ServersView() {
  // A link to a log that is searched or sorted may name no server. It then means the connected one.
  const { of, text, by } = view.value;
  if (!pool.value.servers.length) return html`<h1 class="heading">The pool has no servers yet</h1>`;
  return html`<${of || text || by || hasOneServer.value ? ServerDetails : AllServers} />`;
}

function AllServers() {
  const failovers = useFailovers();
  const recent = recentFailover(failovers);
  const transfers = useTransfers();
  return html`<div class="heading pool-heading">
      <h1>Servers</h1>
      ${canSeeLastBackup() && html`<p class="soft"><${LastBackup} /></p>`}
      <${LeaderPriority} />
    </div>
    <${DemoControls} />
    <${RushNote} transfers=${transfers.result?.transfers ?? []} />
    ${recent && html`<${FailoverNote} record=${recent} brief />`}
    <ul class="server-cards" aria-label="Servers">
      ${pool.value.servers.map((server) => html`<${ServerCard} key=${server.name} server=${server} />`)}
    </ul>
    <${AllocationTable} />
    <div class="history">
      <${FailoverRecords} resource=${failovers} />
      <${Transfers} resource=${transfers} />
    </div>`;
}

function ServerCard({ server }) {
  const { name, url, version, allocated } = server;
  const role = roleOf(server);
  const seatReturn = allocated > 0 && describeSeatReturn([name]);
  const seats = role === "down" ? (seatReturn ? `Its seats ${seatReturn}` : !allocated && "Holds no seats") : describeAllocation(server);
  return html`<li class=${isFailed(role) ? "failed" : role === "leader" ? "leads" : ""}>
    <p class="title">
      <a href=${viewUrl({ page: "servers", of: name })} title=${`Open the controls and log of ${name}`}>${name}</a>
      <${RoleBadge} role=${role} />
    </p>
    <p class=${isFailed(role) ? "bad" : ""}>${seats}</p>
    <p class="soft where"><span>${url.replace(/^\w+:\/\//, "")}</span> <span>${version ? `version ${version}` : "version unknown"}</span></p>
  </li>`;
}
