// Colleagues ask a holder for a seat. Nothing is taken back: the holder decides.

import { ask, myName, seesNames, setName } from "./api.js";
import { useAsked } from "./asked.js";
import { Cards } from "./cards.js";
import { Change, open } from "./dialog.js";
import { html } from "./library.js";
import { feature as named, wanted } from "./state.js";
import { Who } from "./who.js";
import { moment } from "./words.js";

const EACH_MS = 30_000;

/** The asks of the last minutes, the newest first. */
export function useAsks() {
  const asked = useAsked(seesNames() && "v1/asks", ({ kind }) => kind === "asked", {
    each: EACH_MS,
  });
  return asked.found?.asks ?? [];
}

export const Asks = ({ title, all }) =>
  html`<${Cards}
    title=${title}
    kind="asks"
    all=${all}
    card=${(one) => html`<div>
      <b>${one.by}</b> asked <${Who} client=${one.client} /> for a seat of <b>${one.feature}</b> at${" "}
      ${moment(one.time)}${one.note && html`<p>“<bdi>${one.note}</bdi>”</p>`}
    </div>`}
  />`;

/** The user whose answer has led to the holders: most likely that is the one who asks. */
let likelyAsker = "";
export const expectAskBy = (user = "") => (likelyAsker = user);

export function askForSeat({ id, client, feature }) {
  const who = client.user || "this program";
  const act = async ({ by, note }) => {
    const body = { checkout: id, by: by.value.trim(), note: note.value.trim() };
    await ask("v1/asks", { method: "POST", body });
    if (!myName()) setName(body.by);
    return { said: `${who} is asked for a seat of ${feature}, and may give it back or keep it.` };
  };
  open(
    () => html`<${Change} title=${`Ask ${who} for a seat of ${feature}`} does="Ask" act=${act} anybody>
      <label>Your name<input name="by" maxlength="64" required defaultValue=${myName() || likelyAsker} autofocus /></label>
      <label>A note, if you like<input name="note" maxlength="200" placeholder="only until 11, please" /></label>
      <p class="soft">This page shows it, and so does ${client.app || "the program"} if it can.</p>
      ${wanted(named(feature).value) > 0 && html`<p class="wait">A seat that comes back goes to the first in the queue.</p>`}
    <//>`,
  );
}
