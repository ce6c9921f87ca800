// The leader priority list, and the dialog that reorders it.

import { apiRequest, canChange } from "./api.js";
import { ChangeForm, NO_CHANGE, openEditor } from "./dialog.js";
import { html, useState } from "./library.js";
import { canGrant, pool } from "./state.js";

export function LeaderPriority() {
  const { leader_priority: names } = pool.value;
  if (names.length < 2) return null;
  const edit = () => openEditor("v1/pool", pool.value, PriorityDialog);
  return html`<p class="priority">
    <span class="soft">Leader priority:</span> ${names.join(", ")}${" "}
    ${canChange() && canGrant.value && html`<button aria-label="Edit leader priority" onClick=${edit}>Edit</button>`}
  </p>`;
}

function PriorityDialog({ current, preview }) {
  const before = current.leader_priority;
  const [names, setNames] = useState(before);
  const put = (servers, basedOn) => apiRequest("v1/priority", { method: "PUT", body: { servers }, basedOn });
  const onConfirm = async () => {
    if (names.join() === before.join()) return NO_CHANGE;
    const done = await put(names, current);
    return { message: `Leader priority saved: ${names.join(", ")}.`, undo: () => put(before, done) };
  };
  // The buttons at the ends of the list are not `disabled`, because they would lose the keyboard focus.
  const moveButton = (from, to, direction) => {
    const isPossible = to >= 0 && to < names.length;
    const move = ({ currentTarget }) => {
      if (isPossible) setNames(names.with(from, names[to]).with(to, names[from]));
      requestAnimationFrame(() => currentTarget.focus());
    };
    return html`<button type="button" aria-label=${`Move ${names[from]} ${direction.toLowerCase()}`} aria-disabled=${!isPossible} onClick=${move}>
      ${direction}
    </button>`;
  };
  return html`<${ChangeForm} title="Leader priority" submitLabel="Save" preview=${preview} onConfirm=${onConfirm}>
    <p class="soft">The first healthy server in this list leads the pool. A change of leader costs no client its seat.</p>
    <ol class="lines ranking">
      ${names.map((name, at) => html`<li key=${name}><b>${name}</b>${moveButton(at, at - 1, "Up")}${moveButton(at, at + 1, "Down")}</li>`)}
    </ol>
  <//>`;
}
