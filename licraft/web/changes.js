// Small changes of the pool: serve somebody first, free kept seats, drain a server, set the clock.

import { ask } from "./api.js";
import { Change, open } from "./dialog.js";
import { html } from "./library.js";
import { count, moment } from "./words.js";

const path = encodeURIComponent;

/** An `act` of one call without a body. */
const call = (method, to, outcome) => () => ask(to, { method }).then(() => outcome);

/** Have somebody who waits served before all others. */
export function askToServeFirst({ id, client, feature, count: seats }) {
  const who = client.user || "This program";
  open(
    () => html`<${Change}
      title=${`Serve ${who} first?`}
      does="Serve first"
      act=${call("POST", `v1/queue/${path(id)}/first`, { said: `${who} is first in the queue for ${feature}.` })}
    >
      <p>${who} gets the next ${count(seats, "seat")} of ${feature}. All others wait longer.</p>
    <//>`,
  );
}

/** Free the seats of a machine that is lost. */
export function askToWriteOff({ id, client, feature, count: seats, until }) {
  const whose = `${client.user || "Somebody"}${client.host && ` on ${client.host}`}`;
  open(
    () => html`<${Change}
      title=${`Write off ${count(seats, "seat")} of ${feature}?`}
      does="Write off"
      harm
      act=${call("DELETE", `v1/offline/${path(id)}`, { said: `Wrote off ${count(seats, "seat")} of ${feature}: ${whose}.` })}
    >
      <p>
        Do this only if the machine is lost. Others get the ${seats > 1 ? "seats" : "seat"} at once,
        and ${whose} may go on until ${moment(until)}: that can be more than you have licensed.
      </p>
    <//>`,
  );
}

/** Free what a job has booked. */
export function askToEndBooking({ id, client }) {
  open(
    () => html`<${Change}
      title=${`End the booking of job ${id}${client.user && ` of ${client.user}`}?`}
      does="End it"
      harm
      act=${call("DELETE", `v1/bookings/${path(id)}`, { said: `The booking of job ${id} has ended.` })}
    >
      <p>
        Its idle seats are free at once, of all features. Programs that use some keep them. Those that
        the job still starts have to ask like everybody else.
      </p>
    <//>`,
  );
}

/** Drain a server, or end that. */
export function askToDrain({ name, state }) {
  const drains = state === "draining";
  const to = (drain) => `v1/servers/${path(name)}/${drain ? "drain" : "undrain"}`;
  const said = drains ? `${name} grants seats again.` : `${name} is being drained.`;
  const act = call("POST", to(!drains), { said, undo: call("POST", to(drains)) });
  open(
    () => html`<${Change}
      title=${drains ? `Have ${name} grant seats again?` : `Drain ${name}?`}
      does=${drains ? "Grant again" : "Drain"}
      act=${act}
    >
      <p>
        ${
          drains
            ? "It gets seats as its clients ask for them."
            : "It grants nothing new. Its seats and programs move to the others. Nobody loses a seat."
        }
      </p>
    <//>`,
  );
}

/** Set the pool's clock by that of the server that answers. */
export function askToSetClock(server) {
  const act = async () => {
    const { set_back, ahead } = await ask("v1/clock", { method: "POST" });
    if (set_back === 0) return { said: "Nothing was changed: the pool's clock has no recent jump to undo." };
    if (ahead) return { said: `The pool's clock was set back as far as allowed. It is still ahead of that of ${server}.` };
    return { said: `The pool's clock is set by that of ${server}.` };
  };
  open(
    () => html`<${Change} title=${`Set the pool's clock by that of ${server}?`} does="Set it" act=${act}>
      <p>Do this only if the clock of ${server} is right: it says ${moment()}. Licenses start and end by it.</p>
    <//>`,
  );
}
