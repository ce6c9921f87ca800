// The controls of `licraft demo`. They talk to the demo's own process, which the page names in a meta
// element. Outside the demo there is no such element, and these components render nothing.

import { formatCount, formatNumber } from "./format.js";
import { html, signal, useEffect, useState } from "./library.js";
import { viewUrl } from "./router.js";
import { pool, tabVisible, unitOf } from "./state.js";

const POLL_MS = 1000;
const TIMEOUT_MS = 8000;
const NO_RESPONSE = "The demo is not responding. If you have restarted it, reload this page.";

const controlsUrl = document.querySelector('meta[name="licraft-demo"]')?.content;
/** The demo's latest status, or null until it has arrived. */
const status = signal(null);
const unreachable = signal(false);
let latestRequest = 0;

/** Send a request to the demo, and store the status that it returns. Returns an error message or "". */
async function request(path, method = "GET") {
  const number = ++latestRequest;
  try {
    const response = await fetch(`${controlsUrl}/${path}`, { method, mode: "cors", signal: AbortSignal.timeout(TIMEOUT_MS) });
    const body = await response.json();
    unreachable.value = false;
    if (!response.ok) return body.detail;
    if (number === latestRequest) status.value = body;
  } catch {
    unreachable.value = true;
  }
  return "";
}

/** Poll the demo's status while the calling component is displayed. */
function useStatus() {
  useEffect(() => {
    if (!controlsUrl || !tabVisible.value) return;
    request("status");
    const timer = setInterval(() => request("status"), POLL_MS);
    return () => clearInterval(timer);
  }, [tabVisible.value]);
  return status.value;
}

/** What the next kill would do, or what the last one has done. */
function QuorumNote({ up, total }) {
  const quorum = Math.floor(total / 2) + 1;
  if (up < quorum) {
    return html`<span class="bad">The pool has lost its quorum: it needs ${quorum} of ${formatCount(total, "server")}. Restart a server before users lose their seats.</span>`;
  }
  if (up > quorum) return "Kill the leader: another server takes over, and users keep their seats.";
  if (total === 1) return "A single server cannot fail over. If you kill it, its users lose their seats unless you restart it soon.";
  return html`<span class="wait">If you kill ${up < total ? "another" : "a"} server, the pool loses its quorum (${quorum} of ${total} servers) and stops granting seats.</span>`;
}

function rushText({ rush, rush_s: seconds }) {
  if (!rush) return "A rush sends so many users to one server that it has to borrow seats from the others.";
  return `A rush of users wants ${formatCount(rush.seats, "seat")} of ${rush.feature} from ${rush.server}, which has to borrow. They leave after ${seconds} s.`;
}

export function DemoControls() {
  const demo = useStatus();
  const [error, setError] = useState("");
  if (!controlsUrl || !(demo || unreachable.value)) return null;
  if (unreachable.value) return html`<section class="box" aria-label="Demo controls"><p class="wait">${NO_RESPONSE}</p></section>`;
  const servers = Object.entries(demo.running);
  const up = servers.filter(([, running]) => running).length;
  const act = async (name, action) => {
    const detail = await request(`servers/${name}/${action}`, "POST");
    setError(detail && `Cannot ${action} ${name}: ${detail}.`);
  };
  return html`<section class="box" aria-label="Demo controls">
    <div class="title"><h2>Demo controls</h2><small class="soft">Only in <code>licraft demo</code></small></div>
    <div class="orders">
      ${servers.map(
        ([name, running]) => html`<button key=${name} onClick=${() => act(name, running ? "kill" : "restart")}>
          ${running ? html`<span class="bad">Kill ${name}${name === pool.value.leader && " (leader)"}</span>` : html`<b>Restart ${name}</b>`}
        </button>`,
      )}
      ${
        servers.length > 1 &&
        servers.map(
          ([name, running]) => html`<button key=${`rush ${name}`} disabled=${!running || Boolean(demo.rush)} onClick=${() => act(name, "rush")}>Send a rush to ${name}</button>`,
        )
      }
    </div>
    <div role="status">
      <p class="small"><${QuorumNote} up=${up} total=${servers.length} /></p>
      ${servers.length > 1 && html`<p class="small">${rushText(demo)}</p>`}
      ${error && html`<p class="small bad">${error}</p>`}
    </div>
  </section>`;
}

const BORROW_REASONS = ["request", "threshold"];

const sumCounts = (transfers) => transfers.reduce((sum, { count }) => sum + count, 0);

/** What the latest rush has moved: `gamma borrowed 21 seats of cad: 11 from the free pool, 10 from alpha.` */
export function RushNote({ transfers }) {
  const rush = status.value?.recent_rush;
  if (!rush || unreachable.value) return null;
  const { server, feature } = rush;
  const own = transfers.filter((each) => each.feature === feature && Date.parse(each.time) >= Date.parse(rush.started_at)).reverse();
  const borrowed = own.filter(({ target, reason }) => target === server && BORROW_REASONS.includes(reason));
  if (!borrowed.length) return null;
  const sources = [...new Set(borrowed.map(({ source }) => source))].map(
    (name) => `${formatNumber(sumCounts(borrowed.filter(({ source }) => source === name)))} from ${name || "the free pool"}`,
  );
  const returned = sumCounts(own.filter(({ source, reason }) => source === server && reason === "idle"));
  return html`<div class="failover-note" role="status" aria-label="Rush">
    <p>
      <b>${server} borrowed ${formatCount(sumCounts(borrowed), unitOf(feature))} of ${feature}: ${sources.join(", ")}.</b>
      ${returned > 0 && ` It has since returned ${formatNumber(returned)} to the free pool.`}
    </p>
  </div>`;
}

/** Leads a first-time visitor of the overview to the controls. */
export function DemoHint() {
  if (!controlsUrl) return null;
  return html`<p class="box">
    This is a demo. <a href=${viewUrl({ page: "servers" })}><b>Kill a server, or make one borrow seats</b></a>, and see what happens to its users.
  </p>`;
}

export function SimulatedUsageNote() {
  if (!useStatus()?.has_simulated_usage) return null;
  return html`<p class="warning" role="note">
    <b>Simulated usage.</b> The demo made up the weeks before its first start. Usage statements never include them.
  </p>`;
}
