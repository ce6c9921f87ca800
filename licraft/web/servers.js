// The view of one server: its state and trouble, orders for its process, and its own log.

import { address, adjust, view } from "./address.js";
import { ask, mayChange } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { ServerList } from "./below.js";
import { Change, open } from "./dialog.js";
import { isHeard, mayEnd } from "./headline.js";
import { html, useMemo, useState } from "./library.js";
import { concerns, Concerns } from "./mend.js";
import { granting, pool } from "./state.js";
import { Table } from "./table.js";
import { count, figure, moment, span } from "./words.js";

const LOG_EACH_MS = 3000;
const LEVELS = ["critical", "error", "warning", "info", "debug"];

const path = (name, part) => `v1/servers/${encodeURIComponent(name)}/${part}`;

export function ServerView() {
  const { servers, server: asked } = pool.value;
  const named = (name) => servers.find((one) => one.name === name);
  const server = named(view.value.of) ?? named(asked) ?? servers[0];
  if (!server) return html`<h1 class="heading">The pool has no servers yet</h1>`;
  const { name, url } = server;
  const heard = isHeard(server);
  const own = ({ topic, about }) => about === name && topic !== "seats";
  return html`<h1 class="heading">Server ${name}</h1>
    <nav class="filters" aria-label="Servers">
      ${servers.map(
        (one) => html`<a href=${address({ page: "servers", of: one.name })} aria-current=${one === server ? "true" : undefined}>
          ${one.name}${!isHeard(one) && html`<span class="bad"> (silent)</span>`}
        </a>`,
      )}
    </nav>
    <section class="box server">
      <${ServerList} all=${[server]} />
      <${Concerns} all=${concerns().filter(own)} leads=${() => false} />
      ${
        heard
          ? mayChange() && granting.value && html`<${Orders} name=${name} />`
          : html`<p>
              Start licraft on ${new URL(url).hostname}, and ${name} joins again by itself:${" "}
              <code>systemctl start licraft</code>. Its log there says why it stopped.
            </p>`
      }
    </section>
    ${mayChange() && heard && html`<${OwnLog} name=${name} />`}
    ${!mayChange() && html`<p class="soft">Administrators see the server's log here, and can restart it.</p>`}`;
}

const Orders = ({ name }) =>
  html`<p class="orders">
    <button onClick=${() => askToReread(name)}>Reread files</button>
    <button onClick=${() => open(() => html`<${End} name=${name} order="restart" />`)}>Restart</button>
    <button onClick=${() => open(() => html`<${End} name=${name} order="stop" />`)}>Shut down</button>
  </p>`;

function askToReread(name) {
  const act = async () => {
    const { steps = [] } =
      (await ask(path(name, "reload?report=true"), { method: "POST", patience: 20_000 }).catch((fault) => {
        // A server of an earlier release does not know the parameter.
        if (fault.field !== "report") throw fault;
        return ask(path(name, "reload"), { method: "POST" });
      })) ?? {};
    if (!steps.length) return { said: `${name} is rereading its files. Its log shows any problem.` };
    const bad = steps.some(({ status }) => status === "failed");
    const lines = steps.map((step) => `${step.name}: ${step.status}${step.detail && ` (${step.detail})`}`);
    return { said: `${name} reread ${bad ? "only some of " : ""}its files. ${lines.join("; ")}.`, bad };
  };
  open(
    () => html`<${Change} title=${`Have ${name} reread its files?`} does="Reread" act=${act}>
      <p>
        It reads its license file, the vendors' keys, the access tokens and the certificates again, as at
        SIGHUP. A faulty file changes nothing. Other changes of its configuration need a restart.
      </p>
    <//>`,
  );
}

function End({ name, order }) {
  const [refused, setRefused] = useState(false);
  const stops = order === "stop";
  const needed = refused || !mayEnd(name);
  const does = stops ? "Shut down" : "Restart";
  const act = async () => {
    try {
      await ask(path(name, needed ? `${order}?anyway=true` : order), { method: "POST", patience: 20_000 });
    } catch (fault) {
      if (fault.field === "anyway") setRefused(true);
      throw fault;
    }
    return { said: `${name} ${stops ? "shuts down" : "restarts"}.` };
  };
  return html`<${Change} title=${`${does} ${name}?`} does=${needed ? `${does} anyway` : does} harm=${stops || needed} act=${act}>
    ${
      needed
        ? html`<p class="bad">
              Without ${name} the pool has no majority. Nobody gets a seat until it is back, and programs lose
              theirs if that takes over ${span(pool.value.ttl)}.
            </p>
            <label class="inline"><input type="checkbox" required />I accept that no seats are granted meanwhile</label>`
        : html`<p>Programs keep their seats, and the other servers go on granting.</p>`
    }
    <p class="soft">
      ${
        stops
          ? "This page cannot start it again: somebody has to do that on its machine."
          : "It is back in some seconds, with its configuration file as that is now. With a faulty one it stays down."
      }
    </p>
  <//>`;
}

const COLUMNS = [
  {
    title: "When",
    kind: "since",
    value: (line) => line.number,
    cell: (line) => moment(line.time, { seconds: true }),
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

function OwnLog({ name }) {
  const asked = useAsked(path(name, "log"), () => false, { each: LOG_EACH_MS });
  const { text = "", by } = view.value;
  const lines = asked.found?.lines;
  const rows = useMemo(
    () =>
      lines
        ?.map((line, number) => ({ ...line, number }))
        .filter((line) => `${line.level} ${line.text}`.toLowerCase().includes(text.trim().toLowerCase())),
    [lines, text],
  );
  return html`<section class="box everybody">
    <div class="title">
      <h2>Its log</h2>
      <input
        type="search"
        placeholder="Find in the log"
        aria-label="Find in the log"
        maxlength="100"
        value=${text}
        onInput=${(event) => adjust({ text: event.target.value }, { typing: true })}
      />
    </div>
    <${Unread} asked=${asked} what="the log" />
    ${
      rows &&
      html`<${Table}
          label=${`The log of ${name}`}
          columns=${COLUMNS}
          rows=${rows}
          whole
          sort=${by || "-when"}
          onSort=${(by) => adjust({ by }, { typing: true })}
        />
        <p class="shown">
          ${figure(rows.length)} of the last ${count(lines.length, "line")} since its start. Its machine has all of them.
        </p>`
    }
  </section>`;
}
