// Asks the server for something again and again, while a part of the page shows it.

import { ask, base, Refused, role } from "./api.js";
import { now } from "./clock.js";
import { html, useEffect, useRef, useState } from "./library.js";
import { asOf, looking } from "./state.js";
import { listen } from "./stream.js";
import { moment, sentence } from "./words.js";

const EACH_MS = 5000;
/** A long answer is followed by a rest so many times as long. */
const REST = 20;
const MOST_REST_MS = 30_000;
const SOON_MS = 400;

const readers = new Set();

/** Have every part of the page read anew, as after a change. */
export const askAgain = () => {
  for (const read of readers) read();
};

/**
 * The last answer to a GET, as `found`, and its time `at`. Without `found` it is missing; with a
 * `fault` it is old. It is read anew when an event `concerns` it, and else `each` so many
 * milliseconds. While somebody types the path it is read `soon`, and not for each letter. An answer
 * stays while another path about the same `topic` is read. An empty path is not asked for. A path
 * is read `by` one request, or by another function.
 */
export function useAsked(path, concerns, { soon = false, each = EACH_MS, topic = path, by = ask } = {}) {
  const [known, setKnown] = useState({});
  const latest = useRef(null);
  latest.current = { concerns, each };
  useEffect(() => {
    if (!path || !looking.value || !role.value) return;
    let due;
    let tookMs = 0;
    let busy = false;
    let wanted = false;
    let over = false;
    const plan = (ms) => {
      clearTimeout(due);
      due = setTimeout(read, ms + Math.min(MOST_REST_MS, (wanted ? 2 : REST) * tookMs));
    };
    const read = async () => {
      [busy, wanted] = [true, false];
      const begun = performance.now();
      let news;
      try {
        news = { found: await by(path), at: now(), fault: "" };
        tookMs = performance.now() - begun;
      } catch (fault) {
        news = { fault: fault instanceof Refused ? fault.message : "no answer" };
      }
      busy = false;
      if (over) return;
      setKnown((before) => ({ ...(before.topic === topic && before), ...news, topic }));
      plan(wanted ? SOON_MS : news.fault ? EACH_MS : latest.current.each);
    };
    const readSoon = () => {
      if (wanted) return;
      wanted = true;
      if (!busy) plan(SOON_MS);
    };
    if (soon) readSoon();
    else read();
    readers.add(readSoon);
    const stop = listen((events) => events.some(latest.current.concerns) && readSoon());
    return () => {
      over = true;
      clearTimeout(due);
      readers.delete(readSoon);
      stop();
    };
  }, [path, topic, looking.value, base.value, role.value, !asOf.value]);
  return path && known.topic === topic ? known : {};
}

/** Says that an answer is missing or old. A `quiet` one says nothing while it is first read. */
export function Unread({ asked: { found, at, fault }, what, quiet = false }) {
  if (!fault) return !found && !quiet && html`<p class="soft small">Reading ${what}…</p>`;
  if (found && asOf.value) return null; // The first sentence of the page says it.
  const state = found ? `as of ${moment(at, { seconds: true })}` : "not known";
  return html`<p class="wait small">${sentence(what)}: ${state} (${fault}).</p>`;
}
