"""Tests every notification channel of a server that runs under its systemd unit.

`python3 sandboxed_notifications.py UNIT CONFIG` runs as root on the server's machine, which is a
container without a network. It needs only aiosmtpd. It starts the recipients on loopback, follows
docs/operate/alerts.rst, and fails unless each of them gets the test from the sandboxed server.
"""

import shutil
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from aiosmtpd.controller import Controller

HTTP_CHANNELS = ("webhook", "slack", "teams", "mattermost", "pagerduty")
URL = "http://127.0.0.1:8080"
NOTIFY = f"""
notify:
  mail: {{to: [admin@example.com], from: licraft@example.com, server: "127.0.0.1:2525"}}
  webhook: {{url: "{URL}/webhook", secret_file: webhook.secret}}
  slack: {{url_file: slack.url}}
  teams: {{url_file: teams.url}}
  mattermost: {{url_file: mattermost.url}}
  pagerduty: {{key_file: pagerduty.key, url: "{URL}/pagerduty"}}
  command: /usr/local/bin/licraft-alert
"""
SECRETS = {
    "webhook.secret": "c2VjcmV0" * 4,
    "pagerduty.key": "0123456789abcdef" * 2,
    **{f"{chat}.url": f"{URL}/{chat}" for chat in ("slack", "teams", "mattermost")},
}
COMMAND = '#!/bin/sh\n{ id -un; cat /proc/self/status -; } > "$STATE_DIRECTORY/alert"\n'

received: dict[str, bytes] = {}


class Hook(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        received.setdefault(self.path.lstrip("/"), body)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"ok")


class Mailbox:
    async def handle_DATA(self, server, session, envelope):
        received["mail"] = envelope.content
        return "250 OK"


def configure(config: Path):
    for name, text in SECRETS.items():
        secret = config.with_name(name)
        secret.write_text(f"{text}\n")
        secret.chmod(0o640)
        shutil.chown(secret, group="licraft")
    command = Path("/usr/local/bin/licraft-alert")
    command.write_text(COMMAND)
    command.chmod(0o755)
    config.write_text(config.read_text() + NOTIFY)


def main(unit: str, config: str):
    Thread(target=ThreadingHTTPServer(("127.0.0.1", 8080), Hook).serve_forever, daemon=True).start()
    Controller(Mailbox(), hostname="127.0.0.1", port=2525, ready_timeout=60).start()
    configure(Path(config))
    subprocess.run(["systemctl", "restart", unit], check=True)
    subprocess.run(["/opt/licraft/bin/licraft", "notify", "--config", config], check=True)

    assert set(received) == {"mail", *HTTP_CHANNELS}, received
    assert all(b"test" in body for body in received.values()), received
    user, *status = Path("/var/lib", unit, "alert").read_text().splitlines()
    assert user == "licraft"
    assert {"NoNewPrivs:\t1", "Seccomp:\t2", "CapBnd:\t0000000000000000"} <= set(status), status


if __name__ == "__main__":
    main(*sys.argv[1:])
