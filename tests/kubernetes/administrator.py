"""An administrator who follows docs/operate/kubernetes.rst, and applications that hold seats."""

import json
import re
import shlex
from collections import deque
from contextlib import contextmanager

import yaml
from docs.page import Command, File, steps
from docs.reader import fits

from kubernetes.containers import ROOT
from kubernetes.control_plane import wait_for_cluster
from kubernetes.node import Node

CHART = ROOT / "packaging/helm/licraft"
SHORT_WAITS = """
config: {ttl: 15s}
bootstrap: {delay: false}
minReadySeconds: 1
shutdownDelaySeconds: 1
"""
HOLDERS = 6
HOLD_SEATS = f"""
import time
from licraft.client import Client

clients = [Client(user=f"user{{n}}") for n in range({HOLDERS})]
seats = [client.checkout("cad", wait=200, on_lost=print) for client in clients]
while all(seat.valid for seat in seats):
    print("held")
    time.sleep(0.2)  # Sample the seats without using a whole core.
print("lost", seats)
"""


@contextmanager
def administer(control_plane, directory):
    """Start a node, and yield its cluster's administrator. Print the pods' logs afterward."""
    with Node(control_plane, "licenses", directory) as node:
        node.start()
        yield Administrator(node, directory / "workstation")
        for log in sorted(directory.glob("*.log")):
            print(f"--- {log.name}", *log.read_text().splitlines()[-15:], sep="\n")


class Administrator:
    """Follows docs/operate/kubernetes.rst in `directory`, and observes the pool."""

    def __init__(self, node, directory):
        self.node, self.directory, self.holders = node, directory, []
        self.page = deque(steps((ROOT / "docs/operate/kubernetes.rst").read_text("utf-8")))
        directory.mkdir()
        (directory / "packaging").symlink_to(ROOT / "packaging")

    def run(self, command, **options):
        # The node has no kubelet API for `kubectl exec`.
        if match := re.match(r"kubectl exec (?:--stdin )?(\S+) --", command):
            enter = self.node.pods[match[1]].container.exec_command([])
            command = shlex.join(enter) + command[match.end() :]
        return self.node.control_plane.run(command, self.directory, **options)

    def follow(self, last, *, run=True):
        """Follow the page up to and including the next command that contains `last`.

        Without `run`, only write the page's files.
        """
        while True:
            match self.page.popleft():
                case File(name=name, text=text):
                    extra = SHORT_WAITS if name == "values.yaml" else ""
                    (self.directory / name).write_text(text + extra)
                case Command() as command:
                    if run:
                        self._type(command)
                    if last in command.text:
                        return

    def _type(self, command):
        def prints_as_documented():
            printed = self.run(command.text, status=command.status).strip("\n")
            print(f"$ {command.text}\n{printed}")
            # The status may lag behind, so that command is repeated.
            is_right = command.output is None or fits(command.output, printed)
            assert is_right or "licraft status" in command.text, f"line {command.line}: {printed}"
            return is_right

        wait_for_cluster(prints_as_documented, f"the output in line {command.line}", 60)

    def upgrade(self, options, **more):
        return self.run(f"helm upgrade licraft {CHART} --reset-then-reuse-values {options}", **more)

    def pool(self, pod="licraft-0"):
        token = self.node.secret("licraft-credentials")["admin.token"].decode()
        headers = {"Authorization": f"Bearer {token}"}
        status, body = self.node.pods[pod].get("http", "/v1/pool", headers)
        return json.loads(body) if status == 200 else {"servers": [], "trouble": [status]}

    def generations(self):
        """Return the generation of each member, by ordinal."""
        servers = self.pool()["servers"]
        return {int(each["name"].split("-")[1]): each.get("generation", 1) for each in servers}

    def server_pods(self):
        return {name: pod for name, pod in self.node.pods.items() if "subdomain" in pod.spec}

    def wait_until_healthy(self, replicas):
        def is_healthy():
            pods = self.server_pods()
            if len(pods) != replicas or not all(pod.ready for pod in pods.values()):
                return False
            pool = self.pool()
            return [s["state"] for s in pool["servers"]] == ["up"] * replicas and not pool[
                "trouble"
            ]

        wait_for_cluster(is_healthy, f"a healthy pool of {replicas}")

    def wait_for_log(self, pod, text):
        wait_for_cluster(lambda: text in self.node.log(pod), f"{text!r} in the log of {pod}")

    def start_holders(self, on):
        """Start pods like the page's example application, until the server `on` has clients."""
        job = yaml.safe_load((self.directory / "simulation.yaml").read_text())
        spec = job["spec"]["template"]["spec"]
        spec["containers"][0] |= {"command": ["python", "-uc", HOLD_SEATS], "args": []}
        while not self.seats_in_use()[on]:
            assert len(self.holders) < 10, f"the client service sends no checkouts to {on}"
            self.holders.append(name := f"holder-{len(self.holders)}")
            metadata = {"name": name, "labels": {"role": "holder"}}
            pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
            assert self.node.control_plane.request("POST", self.node.path("pods"), pod)[0] == 201
            self.assert_seats_are_held()

    def seats_in_use(self):
        return {server["name"]: server["in_use"] for server in self.pool()["servers"]}

    def assert_seats_are_held(self):
        before = {name: self.node.log(name) for name in self.holders}

        def all_have_reported():
            logs = {name: self.node.log(name) for name in self.holders}
            assert {line for log in logs.values() for line in log.splitlines()} <= {"held"}
            return all(logs[name] != before[name] for name in logs)

        wait_for_cluster(all_have_reported, "the holders")
        held = HOLDERS * len(self.holders)
        wait_for_cluster(lambda: sum(self.seats_in_use().values()) == held, f"{held} seats in use")
