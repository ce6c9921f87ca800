// The notices by which the pool tells people of trouble: where they go, what was sent, and a test.

import { ask, mayChange } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { Change, open } from "./dialog.js";
import { html } from "./library.js";
import { dated, listed, moment } from "./words.js";

const named = ({ kind, to }) => (to ? `${kind} to ${to}` : kind);

export function Notices() {
  const asked = useAsked("v1/notices", ({ kind }) => kind === "trouble");
  const { server, leader, channels = [], notices = [] } = asked.found ?? {};
  return html`<h3>
      Notices
      ${mayChange() && channels.length > 0 && html`<button onClick=${() => askToTest(server, channels)}>Send a test</button>`}
    </h3>
    <${Unread} asked=${asked} what="the notices" />
    ${
      asked.found &&
      html`<p>
        ${channels.length ? `${server} is set to send them by ${listed(channels.map(named), 9)}.` : `${server} tells nobody of trouble.`}
        ${" "}<span class="soft">
          Mail, webhooks and commands are set under <code>notify</code> in each server's configuration file.
          ${leader && leader !== server && ` The leader sends, and that is ${leader} now.`}
        </span>
      </p>`
    }
    ${channels.map((one) => one.fault && html`<p class="bad">Failed: ${named(one)}: ${one.fault}</p>`)}
    <ul class="lines events">
      ${notices.map(
        ({ text, since, over, told }) => html`<li>
          <time datetime=${since}>${moment(since)}</time>
          <bdi>${dated(text)}</bdi>
          <span class="soft end">${over ? "over" : told ? "sent" : "not sent"}</span>
        </li>`,
      )}
    </ul>`;
}

function askToTest(server, channels) {
  const act = async () => {
    const tried = (await ask("v1/notices/test", { method: "POST", patience: 60_000 })).channels;
    const faults = tried.filter((one) => one.fault).map((one) => `${named(one)}: ${one.fault}`);
    if (faults.length) return { said: `The test failed: ${faults.join("; ")}`, bad: true };
    return { said: `The test was sent by ${listed(tried.map(named), 9)}.` };
  };
  open(
    () => html`<${Change} title="Send a test notice?" does="Send" act=${act}>
      <p>${server} sends it by ${listed(channels.map(named), 9)}. That may take half a minute.</p>
    <//>`,
  );
}
