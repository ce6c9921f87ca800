// Failover. While the server that served the web UI is unreachable, requests go to another server.

import { baseUrl, signedIn, usesPublicUrl } from "./api.js";
import { now, sleep } from "./clock.js";
import { currentDialog } from "./dialog.js";
import { signal } from "./library.js";
import { view, viewUrl } from "./router.js";
import { pool, tabVisible, unreachableSince, waitUntil } from "./state.js";

const FAILOVER_AFTER_MS = 2500;
const POLL_MS = 1000;
const PROBE_TIMEOUT_MS = 2500;

/** The name of the server that served the web UI, while requests go to another server. */
export const originalServer = signal("");
/**
 * A server that is up but rejects cross-origin requests from this URL, so the user must open it
 * directly.
 */
export const reachableServer = signal(null);

function isReachable(url, mode) {
  const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS);
  return fetch(`${url}healthz`, { mode, cache: "no-store", signal }).then(
    (response) => response.ok || response.type === "opaque",
    () => false,
  );
}

/** Find the first other server that responds, in the priority order that clients use. In a rolling upgrade, prefer this release. */
async function findOtherServer(mode) {
  if (usesPublicUrl(pool.value)) return undefined; // The load balancer fails over.
  const { priority, servers, server: connected, version } = pool.value;
  const others = priority
    .filter((name) => name !== connected)
    .map((name) => servers.find((server) => server.name === name))
    .sort((a, b) => (b.version === version) - (a.version === version));
  const result = await Promise.all(others.map(({ url }) => isReachable(`${url}/`, mode)));
  return others[result.indexOf(true)];
}

async function chooseServer() {
  const corsServer = unreachableSince.value && (await findOtherServer("cors"));
  const other = unreachableSince.value && !corsServer && (await findOtherServer("no-cors"));
  // Check the original server last: if the network has just come back, it responds too.
  if (await isReachable("", "same-origin")) {
    baseUrl.value = originalServer.value = "";
  } else if (corsServer) {
    originalServer.value ||= pool.value.server;
    baseUrl.value = `${corsServer.url}/`;
  } else if (other && !signedIn() && !currentDialog.value) {
    location.replace(`${other.url}/${viewUrl(view.value)}`);
  } else {
    reachableServer.value = other || null;
  }
}

/** Fail over and back as needed, until the tab is closed. */
export async function runFailover() {
  for (;;) {
    await waitUntil(() => pool.value && tabVisible.value && (unreachableSince.value || baseUrl.value));
    if (baseUrl.value || now() - unreachableSince.value > FAILOVER_AFTER_MS) await chooseServer();
    if (!unreachableSince.value) reachableServer.value = null;
    await sleep(POLL_MS);
  }
}
