// The Audit log view: recent changes by administrators, newest first.

import { canChange } from "./api.js";
import { capitalize, formatCount, formatNumber, formatTime } from "./format.js";
import { html, useMemo } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";
import { updateView, view, viewUrl } from "./router.js";
import { pool } from "./state.js";
import { Table } from "./table.js";

/** A record in the server's words, or as it is stored if the server is older. */
const wordsOf = (record) => record.text ?? { ...record, actor: record.who, action: record.what };
export const actionText = (record) => capitalize(wordsOf(record).action);
export const actorText = (record) => wordsOf(record).actor;

const textColumn = (title, sortKey, kind, words) => ({
  title,
  sortKey,
  kind,
  value: words,
  cell: (record) => html`<bdi>${words(record)}</bdi>`,
});

const ACTION_COLUMN = textColumn("Action", "what", "wraps what", actionText);

/** The state that a change affected, after and before the change. */
function StateChange({ record }) {
  const parts = [["After", wordsOf(record).after], ["Before", wordsOf(record).before]].filter(([, message]) => message);
  return parts.map(([when, message]) => html` <small class="soft">${when}: <bdi>${message}</bdi>.</small>`);
}

const COLUMNS = [
  {
    title: "Time",
    sortKey: "when",
    kind: "since",
    value: (record) => record.number,
    cell: (record) => formatTime(record.time),
  },
  textColumn("User", "who", "wraps", actorText),
  textColumn("Address", "from", "wide", (record) => record.where),
  { ...ACTION_COLUMN, cell: (record) => html`${ACTION_COLUMN.cell(record)}<${StateChange} record=${record} />` },
  textColumn("Result", "outcome", "wraps", (record) => wordsOf(record).outcome),
];

export function AuditLogView() {
  const resource = useResource("v1/audit", ({ kind }) => kind === "administration", { intervalMs: 30_000 });
  const { result } = resource;
  const rows = useMemo(
    () => result?.records.map((record) => ({ ...record, id: record.number })),
    [result],
  );
  return html`<h1 class="heading">Audit log</h1>
    <nav class="filters" aria-label="Other logs">
      <a href=${viewUrl({ page: "use", span: "yesterday" })}>Yesterday's denials</a>
      ${canChange() && pool.value.servers.map(({ name }) => html`<a href=${viewUrl({ page: "servers", of: name })}>Server log: ${name}</a>`)}
    </nav>
    <section class="box everybody">
      <${LoadStatus} resource=${resource} what="the audit log" />
      ${
        rows &&
        html`<${Table}
            label="Audit log"
            kind="audit"
            columns=${COLUMNS}
            rows=${rows}
            whole
            sort=${view.value.by || "-when"}
            onSort=${(by) => updateView({ by }, { typing: true })}
          />
          <p class="shown">
            ${formatNumber(rows.length)} of ${formatCount(result.count, "change")}.
            ${rows.length < result.count && " The full log is in the audit file on each server."}
          </p>`
      }
    </section>`;
}
