// The notices by which the pool tells people of trouble: where they go, on which topics, and a test.

import { ask, mayChange } from "./api.js";
import { Unread, useAsked } from "./asked.js";
import { Change, open } from "./dialog.js";
import { html, useState } from "./library.js";
import { concerns, TOPICS } from "./mend.js";
import { dated, listed, moment } from "./words.js";

const ADDRESS = /^[\w.+'-]+@[A-Za-z0-9.-]+$/;

const label = (topic) => `“${TOPICS.get(topic)?.[0] ?? topic}”`;
const named = ({ kind, to }) => (to ? `${kind} to ${to}` : kind);

export function Notices() {
  const asked = useAsked("v1/notices", ({ kind }) => kind === "trouble");
  const { server, leader, channels = [], notices = [], muted = [], mail_to = [] } = asked.found ?? {};
  return html`<h3>
      Notices
      ${
        mayChange() &&
        asked.found &&
        html`<span class="orders">
          ${channels.length > 0 && html`<button onClick=${() => askToTest(server, channels, mail_to)}>Send a test</button>`}
          <button aria-label="Change the notices" onClick=${() => open(() => html`<${Choice} server=${server} channels=${channels} before=${{ muted, mail_to }} />`)}>
            Change
          </button>
        </span>`
      }
    </h3>
    <${Unread} asked=${asked} what="the notices" />
    ${
      asked.found &&
      html`<p>
        ${channels.length ? `${server} is set to send them by ${listed(channels.map(named), 9)}.` : `${server} tells nobody of trouble.`}
        ${" "}<span class="soft">
          Email, chats, PagerDuty, webhooks and commands are set under <code>notify</code> in each server's configuration file.
          ${leader && leader !== server && ` The leader sends, and that is ${leader} now.`}
        </span>
      </p>`
    }
    ${mail_to.length > 0 && html`<p>Mail also goes to ${listed(mail_to, 20)}${!mails(channels) && `, once ${server} has a mail server`}.</p>`}
    ${asked.found && html`<p>${muted.length ? `Muted: ${listed(muted.map(label), 20)}.` : "No topic is muted."}</p>`}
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

const mails = (channels) => channels.some(({ kind }) => kind === "mail");
const without = (all, some) => all.filter((one) => !some.includes(one));

/** Chooses topics and further recipients, and says what is different then. */
function Choice({ server, channels, before }) {
  const [muted, setMuted] = useState(before.muted);
  const [typed, setTyped] = useState(before.mail_to.join(", "));
  const to = [...new Set(typed.split(/[\s,;]+/).filter(Boolean))];
  const wrong = to.find((one) => !ADDRESS.test(one));
  const lasting = (topic) => concerns().filter((line) => line.topic === topic).map(({ text }) => dated(text));
  const now = (topic, verb) => (lasting(topic).length ? ` ${verb}: ${listed(lasting(topic), 2)}.` : "");
  const effects = [
    ...without(muted, before.muted).map((one) => `Nobody is told any more of ${label(one)}.${now(one, "That is so now")}`),
    ...without(before.muted, muted).map((one) => `People are told again of ${label(one)}.${now(one, "That is so now")}`),
    ...without(to, before.mail_to).map((one) => `${one} gets each notice by mail.`),
    ...without(before.mail_to, to).map((one) => `${one} is taken off the list.`),
  ];
  const put = (body) => ask("v1/pool", { method: "PUT", body });
  const act = async () => {
    await put({ muted, mail_to: to });
    return { said: "The notices are changed.", undo: () => put(before) };
  };
  const toggle = (topic) => setMuted(muted.includes(topic) ? without(muted, [topic]) : [...muted, topic]);
  return html`<${Change} title="Notices" does=${!wrong && effects.length > 0 && "Save"} act=${act}>
    <fieldset class="topics">
      <legend>Tell people when</legend>
      ${[...TOPICS].map(
        ([topic, [text]]) => html`<label class="inline">
          <input type="checkbox" checked=${!muted.includes(topic)} onChange=${() => toggle(topic)} />${text}
        </label>`,
      )}
    </fieldset>
    <label>
      Mail also to these addresses
      <input value=${typed} placeholder="ann@example.com, night@example.com" autocomplete="off" onInput=${(event) => setTyped(event.target.value)} />
    </label>
    <div class="difference" role="status" tabindex="0">
      ${wrong ? html`<p class="wait">“${wrong}” is no mail address.</p>` : effects.map((text) => html`<p>${text}</p>`)}
      ${
        to.length > 0 &&
        !mails(channels) &&
        html`<p class="wait">No mail leaves until <code>notify.mail</code> in the configuration of ${server} names a mail server.</p>`
      }
      <p class="soft">This page and <code>licraft status</code> show all trouble, muted or not.</p>
    </div>
  <//>`;
}

function askToTest(server, channels, more) {
  const act = async () => {
    const tried = (await ask("v1/notices/test", { method: "POST", patience: 60_000 })).channels;
    const faults = tried.filter((one) => one.fault).map((one) => `${named(one)}: ${one.fault}`);
    if (faults.length) return { said: `The test failed: ${faults.join("; ")}`, bad: true };
    return { said: `The test was sent by ${listed(tried.map(named), 9)}.` };
  };
  open(
    () => html`<${Change} title="Send a test notice?" does="Send" act=${act}>
      <p>${server} sends it by ${listed(channels.map(named), 9)}${mails(channels) && more.length > 0 && `, and to ${listed(more, 9)}`}. That may take up to a minute.</p>
    <//>`,
  );
}
