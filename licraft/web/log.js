// The view of the audit log: the last changes by administrators, the newest first.

import { address, adjust, view } from "./address.js";
import { mayChange } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { action, outcome, person, state } from "./audit.js";
import { html, useMemo } from "./library.js";
import { pool } from "./state.js";
import { Table } from "./table.js";
import { count, figure, moment } from "./words.js";

/** A column that has a field in words, and as it is recorded under the pointer. */
const text = (title, field, kind, words = (record) => record[field]) => ({
  title,
  kind,
  value: words,
  cell: (record) => html`<bdi title=${record[field]}>${words(record)}</bdi>`,
});

const WHAT = text("What", "what", "wraps what", action);

/** The parts of the state that a record has changed, as they were and are. */
function Difference({ record }) {
  const parts = [["Now", state(record, "after")], ["Before", state(record, "before")]].filter(([, said]) => said);
  return parts.map(([when, said]) => html` <small class="soft">${when}: <bdi>${said}</bdi>.</small>`);
}

const COLUMNS = [
  {
    title: "When",
    kind: "since",
    value: (record) => record.number,
    cell: (record) => moment(record.time),
  },
  text("Who", "who", "wraps", person),
  text("From", "where", "wide"),
  { ...WHAT, cell: (record) => html`${WHAT.cell(record)}<${Difference} record=${record} />` },
  text("Outcome", "outcome", "wraps", outcome),
];

export function Log() {
  const asked = useAsked("v1/audit", ({ kind }) => kind === "administration", { each: 30_000 });
  const { found } = asked;
  const rows = useMemo(
    () => found?.records.map((record) => ({ ...record, id: record.number })),
    [found],
  );
  return html`<h1 class="heading">Changes by administrators</h1>
    <nav class="filters" aria-label="Other logs">
      <a href=${address({ page: "use", span: "yesterday" })}>Yesterday's denials</a>
      ${mayChange() && pool.value.servers.map(({ name }) => html`<a href=${address({ page: "servers", of: name })}>Log of ${name}</a>`)}
    </nav>
    <section class="box everybody">
      <${Unread} asked=${asked} what="the audit log" />
      ${
        rows &&
        html`<${Table}
            label="The audit log"
            columns=${COLUMNS}
            rows=${rows}
            whole
            sort=${view.value.by || "-when"}
            onSort=${(by) => adjust({ by }, { typing: true })}
          />
          <p class="shown">
            ${figure(rows.length)} of ${count(found.count, "change")}.
            ${rows.length < found.count && " Each server has all of them in its audit file."}
          </p>`
      }
    </section>`;
}
