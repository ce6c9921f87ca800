// The download of the connection file, and where to put it on a desktop.

import { apiRequest, canChange, describeError } from "./api.js";
import { downloadFile } from "./download.js";
import { html } from "./library.js";
import { pool } from "./state.js";
import { showToast } from "./toast.js";

/** For each system: the license directory for all users, and that for one user. */
const DIRECTORIES = [
  ["Windows", "C:\\ProgramData\\licraft\\licenses", "%APPDATA%\\licraft\\licenses"],
  ["macOS", "/Library/Application Support/licraft/licenses", "~/Library/Application Support/licraft/licenses"],
  ["Linux", "/etc/licraft/licenses", "~/.config/licraft/licenses"],
];
const LOOPBACK = /^https?:\/\/(localhost|127\.[\d.]+|\[::1\])(:|\/|$)/;

/** A button that runs `download`, which returns the argument for `showToast`. */
export function DownloadButton({ download, main, children }) {
  const onClick = () => download().then(showToast, (error) => showToast({ message: describeError(error), bad: true }));
  return html`<p><button class=${main ? "main" : ""} onClick=${onClick}>${children}</button></p>`;
}

async function downloadConnectionFile() {
  const { file_name: name, text } = await apiRequest("v1/connection");
  // Some browsers append ".txt" to the name of a text/plain file.
  downloadFile(name, "application/octet-stream", text);
  return { message: `Downloaded ${name}.` };
}

export function ConnectDesktops({ main }) {
  const { pool: name, public_url: url, servers } = pool.value;
  const isLocal = servers.every((server) => LOOPBACK.test(url || server.url));
  return html`<div class="desktops">
    <p>The connection file lets applications find this pool and take seats. Keep it within your organization.</p>
    ${isLocal && html`<p class="wait">This pool has only loopback addresses, so the file works only on the server's own machine.</p>`}
    ${canChange() ? html`<${DownloadButton} download=${downloadConnectionFile} main=${main}>Download connection file<//>` : html`<p class="soft">Downloading it needs full access.</p>`}
    <p>Copy it to this directory on each desktop. Create the directory if it does not exist. On Windows, copy it as an administrator, or other users will ignore it.</p>
    <dl>
      ${DIRECTORIES.map(
        ([system, machine, user]) => html`<dt>${system}</dt>
          <dd><code>${machine}</code><small class="soft">or for one user: <code>${user}</code></small></dd>`,
      )}
    </dl>
    <p class="soft">If the desktop has licraft, <code>licraft connect ${name}.licraft</code> installs the file and tests it.</p>
  </div>`;
}
