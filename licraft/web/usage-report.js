// Requests a usage report, and polls while the server is generating it.

import { ApiError, apiRequest, role } from "./api.js";
import { useEffect, useState } from "./library.js";
import { pool } from "./state.js";

const TIMEOUT_MS = 30_000;
const POLL_MS = 300;
const RETRY_MS = 3000;

/**
 * Return the state of the report for `query`: the finished `report`, the progress as `counting`, an
 * `error`, or an empty object at first. A new role, license or `attempt` requests the report again.
 */
export function useReport(query, attempt) {
  const [state, setState] = useState({});
  const { license, parent } = pool.value; // A site's license changes with each lease.
  const key = JSON.stringify([query, attempt, role.value, parent || license.sequence]);
  useEffect(() => {
    const caller = { gone: false };
    pollReport(query, caller, (update) => caller.gone || setState({ key, ...update }));
    return () => (caller.gone = true);
  }, [key]);
  return state.key === key ? state : {};
}

async function pollReport(query, caller, onUpdate) {
  let zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  while (!caller.gone) {
    let pause = POLL_MS;
    try {
      const params = new URLSearchParams({ ...query, ...(zone && { zone }) });
      const response = await apiRequest(`v1/usage/report?${params}`, { timeoutMs: TIMEOUT_MS });
      if (response.steps) return onUpdate({ report: response });
      onUpdate({ counting: response });
    } catch (error) {
      if (zone && error.status === 400) {
        zone = ""; // The server may not know this time zone. Fall back to the server's own.
        continue;
      }
      const transient = !(error instanceof ApiError) || error.status === 429 || error.status > 500;
      onUpdate({ error, transient });
      if (!transient) return;
      pause = RETRY_MS;
    }
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}
