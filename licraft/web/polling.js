// A hook that polls an API resource for as long as a component displays it.

import { apiRequest, baseUrl, describeError, role } from "./api.js";
import { now } from "./clock.js";
import { formatTime } from "./format.js";
import { html, useEffect, useRef, useState } from "./library.js";
import { staleSince, tabVisible } from "./state.js";
import { subscribe } from "./stream.js";

const POLL_MS = 5000;
/** After a slow response, the polling interval grows by this multiple of the response time. */
const BACKOFF_FACTOR = 20;
const MAX_BACKOFF_MS = 30_000;
const DEBOUNCE_MS = 400;

const reloaders = new Set();

/** Reload every polled resource, for example after a change. */
export const reloadResources = () => {
  for (const read of reloaders) read();
};

/** Fetch a resource. Return null if the user may not read it. */
export const loadIfAvailable = (path) =>
  apiRequest(path).catch((error) => {
    if (![401, 403].includes(error.status)) throw error;
    return null;
  });

/**
 * Poll `path` and return the latest response as `result`, with the time `at` which it arrived. If the
 * last request failed, `error` is set and `result` is stale or missing. The resource is reloaded every
 * `intervalMs` (a number, or a function of the result) and after each event for which `isRelevant`
 * returns true. `debounce` delays the request
 * while the user is typing. The result is kept across paths that have the same `cacheKey`. An empty path
 * sends no request. `load` replaces the function that fetches the path.
 */
export function useResource(path, isRelevant, { debounce = false, intervalMs = POLL_MS, cacheKey = path, load = apiRequest } = {}) {
  const [state, setState] = useState({});
  const latest = useRef(null);
  latest.current = { isRelevant, intervalMs };
  useEffect(() => {
    if (!path || !tabVisible.value || !role.value) return;
    let timer;
    let result;
    let tookMs = 0;
    let busy = false;
    let reloadRequested = false;
    let stopped = false;
    const schedule = (ms) => {
      clearTimeout(timer);
      timer = setTimeout(read, ms + Math.min(MAX_BACKOFF_MS, (reloadRequested ? 2 : BACKOFF_FACTOR) * tookMs));
    };
    const currentInterval = () => {
      const { intervalMs: interval } = latest.current;
      return typeof interval === "function" ? interval(result) : interval;
    };
    const read = async () => {
      [busy, reloadRequested] = [true, false];
      const begun = performance.now();
      let update;
      try {
        result = await load(path);
        update = { result, at: now(), error: "" };
        tookMs = performance.now() - begun;
      } catch (error) {
        update = { error: describeError(error, "no response") };
      }
      busy = false;
      if (stopped) return;
      setState((before) => ({ ...(before.cacheKey === cacheKey && before), ...update, cacheKey }));
      schedule(reloadRequested ? DEBOUNCE_MS : update.error ? POLL_MS : currentInterval());
    };
    const readSoon = () => {
      if (reloadRequested) return;
      reloadRequested = true;
      if (!busy) schedule(DEBOUNCE_MS);
    };
    if (debounce) readSoon();
    else read();
    reloaders.add(readSoon);
    const stop = subscribe((events) => events.some(latest.current.isRelevant) && readSoon());
    return () => {
      stopped = true;
      clearTimeout(timer);
      reloaders.delete(readSoon);
      stop();
    };
  }, [path, cacheKey, tabVisible.value, baseUrl.value, role.value, !staleSince.value]);
  return path && state.cacheKey === cacheKey ? state : {};
}

/** Show that a resource is loading, failed to load or is stale. `quiet` hides the loading message. */
export function LoadStatus({ resource: { result, at, error }, what, quiet = false }) {
  if (!error) return !result && !quiet && html`<p class="soft small">Loading ${what}…</p>`;
  if (result && staleSince.value) return null; // The headline already reports stale data.
  const stale = result ? ` Showing data from ${formatTime(at, { seconds: true })}.` : "";
  return html`<p class="wait small">Could not load ${what} (${error}).${stale}</p>`;
}
