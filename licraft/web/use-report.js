// Asks the server for a usage report, again and again while it is being counted.

import { ask, Refused, role } from "./api.js";
import { useEffect, useState } from "./library.js";
import { pool } from "./state.js";

const PATIENCE_MS = 30_000;
const AGAIN_MS = 300;
const LATER_MS = 3000;

/**
 * The state of the report for a query: its `sheet`; or else `counting`, or the `fault` that came
 * in its place, or nothing at first. Another token, license or `attempt` asks anew.
 */
export function useReport(query, attempt) {
  const [state, setState] = useState({});
  const key = JSON.stringify([query, attempt, role.value, pool.value.license.sequence]);
  useEffect(() => {
    const asker = { gone: false };
    follow(query, asker, (news) => asker.gone || setState({ key, ...news }));
    return () => (asker.gone = true);
  }, [key]);
  return state.key === key ? state : {};
}

async function follow(query, asker, tell) {
  let zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  while (!asker.gone) {
    let pause = AGAIN_MS;
    try {
      const asked = new URLSearchParams({ ...query, ...(zone && { zone }) });
      const answer = await ask(`v1/usage/report?${asked}`, { patience: PATIENCE_MS });
      if (answer.steps) return tell({ sheet: answer });
      tell({ counting: answer });
    } catch (fault) {
      if (zone && fault.status === 400) {
        zone = ""; // A server may not know this zone: then it counts the days of its own.
        continue;
      }
      const passes = !(fault instanceof Refused) || fault.status === 429 || fault.status > 500;
      tell({ fault, passes });
      if (!passes) return;
      pause = LATER_MS;
    }
    await new Promise((done) => setTimeout(done, pause));
  }
}
