// One server's page in the Servers view: its state and alerts, its process controls and its log.

import { AlertList, currentAlerts, isAboutSites } from "./alerts.js";
import { apiRequest, canChange } from "./api.js";
import { confirmChange } from "./changes.js";
import { ChangeForm, openDialog } from "./dialog.js";
import { formatCount, formatNumber, formatTime } from "./format.js";
import { isReachable } from "./headline.js";
import { html, useMemo } from "./library.js";
import { ServerList } from "./overview-panels.js";
import { LoadStatus, useResource } from "./polling.js";
import { updateView, view, viewUrl } from "./router.js";
import { canGrant, hasOneServer, pool } from "./state.js";
import { Table } from "./table.js";

const LOG_POLL_MS = 3000;
const LEVELS = ["critical", "error", "warning", "info", "debug"];

const path = (name, part) => `v1/servers/${encodeURIComponent(name)}/${part}`;

export function ServerDetails() {
  const { servers, server: resource } = pool.value;
  const named = (name) => servers.find((item) => item.name === name);
  const server = named(view.value.of) ?? named(resource) ?? servers[0];
  const { name, url } = server;
  const reachable = isReachable(server);
  const own = (alert) => alert.about === name && alert.topic !== "seats" && !isAboutSites(alert);
  return html`<h1 class="heading">Server ${name}</h1>
    <nav class="filters" aria-label="Servers" hidden=${hasOneServer.value}>
      <a href=${viewUrl({ page: "servers" })}>All servers</a>
      ${servers.map(
        (item) => html`<a href=${viewUrl({ page: "servers", of: item.name })} aria-current=${item === server ? "true" : undefined}>
          ${item.name}${!isReachable(item) && html`<span class="bad"> (unreachable)</span>`}
        </a>`,
      )}
    </nav>
    <section class="box server">
      <${ServerList} all=${[server]} />
      <${AlertList} all=${currentAlerts().filter(own)} showAction=${() => false} />
      ${
        reachable
          ? canChange() && canGrant.value && html`<${ServerControls} name=${name} />`
          : html`<p>
              Start licraft on ${new URL(url).hostname} with <code>systemctl start licraft</code>, and ${name} will
              rejoin automatically. The log on that host shows why it stopped.
            </p>`
      }
    </section>
    ${canChange() && reachable && html`<${ServerLog} name=${name} />`}
    ${!canChange() && html`<p class="soft">Sign in as an administrator to see this server's log or restart the server.</p>`}`;
}

const ServerControls = ({ name }) =>
  html`<p class="orders">
    <button onClick=${() => confirmReload(name)}>Reload files</button>
    <button onClick=${() => confirmChange("restart", { id: name })}>Restart</button>
    <button onClick=${() => confirmChange("stop", { id: name })}>Shut down</button>
  </p>`;

function confirmReload(name) {
  const onConfirm = async () => {
    const { steps } = await apiRequest(path(name, "reload?report=true"), { method: "POST", timeoutMs: 20_000 });
    const bad = steps.some(({ status }) => status === "failed");
    const lines = steps.map((step) => `${step.name}: ${step.status}${step.detail && ` (${step.detail})`}`);
    return { message: `${name} reloaded ${bad ? "only some of " : ""}its files. ${lines.join("; ")}.`, bad };
  };
  openDialog(
    () => html`<${ChangeForm} title=${`Reload the files of ${name}?`} submitLabel="Reload" onConfirm=${onConfirm}>
      <p>
        The server reloads its license file, vendor keys, access tokens and certificates, as it does on SIGHUP.
        An invalid file is not applied. Other configuration changes require a restart.
      </p>
    <//>`,
  );
}

const COLUMNS = [
  {
    title: "Time",
    sortKey: "when",
    kind: "since",
    value: (line) => line.number,
    cell: (line) => formatTime(line.time, { seconds: true }),
  },
  {
    title: "Level",
    kind: "level",
    value: (line) => LEVELS.indexOf(line.level),
    cell: ({ level }) =>
      html`<span class=${{ warning: "wait", info: "soft", debug: "soft" }[level] ?? "bad"}>${level}</span>`,
  },
  { title: "Message", kind: "wraps", value: (line) => line.text, cell: (line) => html`<bdi>${line.text}</bdi>` },
];

function ServerLog({ name }) {
  const resource = useResource(path(name, "log"), () => false, { intervalMs: LOG_POLL_MS });
  const { text = "", by } = view.value;
  const lines = resource.result?.lines;
  const rows = useMemo(
    () =>
      lines
        ?.map((line, number) => ({ ...line, number }))
        .filter((line) => `${line.level} ${line.text}`.toLowerCase().includes(text.trim().toLowerCase())),
    [lines, text],
  );
  return html`<section class="box everybody">
    <div class="title">
      <h2>Server log</h2>
      <input
        type="search"
        placeholder="Search the log"
        aria-label="Search the log"
        maxlength="100"
        value=${text}
        onInput=${(event) => updateView({ of: name, text: event.target.value }, { typing: true })}
      />
    </div>
    <${LoadStatus} resource=${resource} what="the log" />
    ${
      rows &&
      html`<${Table}
          label=${`Log of ${name}`}
          columns=${COLUMNS}
          rows=${rows}
          whole
          sort=${by || "-when"}
          onSort=${(by) => updateView({ by }, { typing: true })}
        />
        <p class="shown">
          ${formatNumber(rows.length)} of the last ${formatCount(lines.length, "line")} since the server started. The full log is on its host.
        </p>`
    }
  </section>`;
}
