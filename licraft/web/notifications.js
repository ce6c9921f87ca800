// Settings for alert notifications: their channels, topics and recipients, and sending a test.

import { currentAlerts, TOPICS } from "./alerts.js";
import { apiRequest, canChange } from "./api.js";
import { ChangeForm, openDialog, openEditor } from "./dialog.js";
import { formatDatesIn, formatList, formatTime } from "./format.js";
import { html, useState } from "./library.js";
import { LoadStatus, useResource } from "./polling.js";

const EMAIL_ADDRESS = /^[\w.+'-]+@[A-Za-z0-9.-]+$/;

const topicLabel = (topic) => `“${TOPICS.get(topic)?.[0] ?? topic}”`;
const channelLabel = ({ kind, to }) => (to ? `${kind} to ${to}` : kind);

export function Notifications() {
  const resource = useResource("v1/notices", ({ kind }) => kind === "trouble");
  const { server, leader, channels = [], notices = [], muted = [], mail_to = [] } = resource.result ?? {};
  return html`<h2>
      Notifications
      ${
        canChange() &&
        resource.result &&
        html`<span class="orders">
          ${channels.length > 0 && html`<button onClick=${() => confirmTestNotification(server, channels, mail_to)}>Send a test</button>`}
          <button aria-label="Edit notifications" onClick=${() => openEditor("v1/notices", resource.result, NotificationsDialog)}>Edit</button>
        </span>`
      }
    </h2>
    <${LoadStatus} resource=${resource} what="the notifications" />
    ${
      resource.result &&
      html`<p>
        ${channels.length ? `${server} sends notifications by ${formatList(channels.map(channelLabel), 9)}.` : `${server} has no notification channels.`}
        ${" "}<span class="soft">
          Configure email, chat, PagerDuty, webhooks and commands under <code>notify</code> in each server's configuration file.
          ${leader && leader !== server && ` Notifications are sent by the leader, currently ${leader}.`}
        </span>
      </p>`
    }
    ${mail_to.length > 0 && html`<p>Additional email recipients: ${formatList(mail_to, 20)}${!hasEmailChannel(channels) && ` (inactive until a mail server is configured on ${server})`}.</p>`}
    ${resource.result && html`<p>${muted.length ? `Muted: ${formatList(muted.map(topicLabel), 20)}.` : "No topics are muted."}</p>`}
    ${channels.map((item) => item.fault && html`<p class="bad">Delivery by ${channelLabel(item)} failed: ${item.fault}</p>`)}
    <ul class="lines events">
      ${notices.map(
        ({ text, since, over, told }) => html`<li>
          <time datetime=${since}>${formatTime(since)}</time>
          <bdi>${formatDatesIn(text)}</bdi>
          <span class="soft end">${over ? "resolved" : told ? "sent" : "not sent"}</span>
        </li>`,
      )}
    </ul>`;
}

const hasEmailChannel = (channels) => channels.some(({ kind }) => kind === "mail");
const without = (all, some) => all.filter((item) => !some.includes(item));

/** The dialog for choosing topics and additional recipients, with a preview of the changes. */
function NotificationsDialog({ first: before, current, preview }) {
  const { server, channels } = current;
  const [muted, setMuted] = useState(before.muted);
  const [typed, setTyped] = useState(before.mail_to.join(", "));
  const to = [...new Set(typed.split(/[\s,;]+/).filter(Boolean))];
  const wrong = to.find((item) => !EMAIL_ADDRESS.test(item));
  const activeAlerts = (topic) => currentAlerts().filter((line) => line.topic === topic).map(({ text }) => formatDatesIn(text));
  const now = (topic, verb) => (activeAlerts(topic).length ? ` ${verb}: ${formatList(activeAlerts(topic), 2)}.` : "");
  const effects = [
    ...without(muted, before.muted).map((item) => `${topicLabel(item)} will be muted.${now(item, "Currently active")}`),
    ...without(before.muted, muted).map((item) => `${topicLabel(item)} will be unmuted.${now(item, "Currently active")}`),
    ...without(to, before.mail_to).map((item) => `${item} will receive every notification by email.`),
    ...without(before.mail_to, to).map((item) => `${item} will be removed from the recipients.`),
  ];
  const put = (body, basedOn) => apiRequest("v1/pool", { method: "PUT", body, basedOn });
  const onConfirm = async () => {
    // A setting that was not edited is not sent, because someone else may have changed it meanwhile.
    const edited = Object.entries({ muted, mail_to: to }).filter(([name, all]) => all.toSorted().join() !== before[name].toSorted().join());
    const done = await put(Object.fromEntries(edited), current);
    return { message: "Notification settings saved.", undo: () => put(Object.fromEntries(edited.map(([name]) => [name, current[name]])), done) };
  };
  const toggle = (topic) => setMuted(muted.includes(topic) ? without(muted, [topic]) : [...muted, topic]);
  return html`<${ChangeForm} title="Notifications" submitLabel=${!wrong && effects.length > 0 && "Save"} preview=${preview} onConfirm=${onConfirm}>
    <fieldset class="topics">
      <legend>Send notifications for</legend>
      ${[...TOPICS].map(
        ([topic, [text]]) => html`<label class="inline">
          <input type="checkbox" checked=${!muted.includes(topic)} onChange=${() => toggle(topic)} />${text}
        </label>`,
      )}
    </fieldset>
    <label>
      Additional email recipients
      <input value=${typed} placeholder="oncall@example.com" autocomplete="off" onInput=${(event) => setTyped(event.target.value)} />
    </label>
    <div class="difference" role="status" tabindex="0">
      ${wrong ? html`<p class="wait">“${wrong}” is not a valid email address.</p>` : effects.map((text) => html`<p>${text}</p>`)}
      ${
        to.length > 0 &&
        !hasEmailChannel(channels) &&
        html`<p class="wait">No email is sent until you set a mail server under <code>notify.mail</code> in the configuration of ${server}.</p>`
      }
      <p class="soft">Muted alerts still appear in this web UI and in <code>licraft status</code>.</p>
    </div>
  <//>`;
}

function confirmTestNotification(server, channels, more) {
  const onConfirm = async () => {
    const tried = (await apiRequest("v1/notices/test", { method: "POST", timeoutMs: 60_000 })).channels;
    const faults = tried.filter((item) => item.fault).map((item) => `${channelLabel(item)}: ${item.fault}`);
    if (faults.length) return { message: `The test failed: ${faults.join("; ")}`, bad: true };
    return { message: `The test was sent by ${formatList(tried.map(channelLabel), 9)}.` };
  };
  openDialog(
    () => html`<${ChangeForm} title="Send a test notification?" submitLabel="Send" onConfirm=${onConfirm}>
      <p>${server} will send it by ${formatList(channels.map(channelLabel), 9)}${hasEmailChannel(channels) && more.length > 0 && `, and to ${formatList(more, 9)}`}. This may take up to a minute.</p>
    <//>`,
  );
}
