"""The only node of the test cluster: its scheduler, kubelet, kube-proxy, DNS and volumes."""

import base64
import itertools
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import threading
import time
from contextlib import ExitStack, closing, suppress
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path

from kubernetes.containers import Container, Image, Network
from kubernetes.control_plane import NODE_ADDRESS, SERVICE_NETWORK

_KINDS = ("pods", "services", "secrets", "configmaps", "persistentvolumeclaims")
_RESTART_DELAY_S = 1.0
_serials = itertools.count(2)


class Node(ExitStack):
    """Runs the pods of one Kubernetes namespace, and keeps their files in `directory`."""

    def __init__(self, control_plane, namespace, directory):
        super().__init__()
        self.control_plane, self.namespace, self.directory = control_plane, namespace, directory
        self.image = Image()
        self.objects = {kind: {} for kind in _KINDS}
        self.pods = {}
        """The pods that have been started and not deleted, by name."""
        self.dns = directory / "dns"
        self._hosts = self._rules = None
        self._stopping = threading.Event()

    def start(self):
        self.dns.mkdir(mode=0o755)
        (self.dns / "nsswitch.conf").write_text("hosts: files\n")
        with self.control_plane.network.entered():
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        self.control_plane.network.ip(f"route replace {SERVICE_NETWORK} dev lo")
        for kind in _KINDS:
            watch = f"{self.path(kind)}?watch=true&resourceVersion=0"
            connection = self.control_plane.open("GET", watch)
            self.callback(connection.close)
            self._start_thread(self._watch, kind, connection)
            self.callback(connection.sock.shutdown, socket.SHUT_RDWR)
        self._start_thread(self._reconcile)
        self.callback(self._stopping.set)

    def path(self, kind):
        return f"/api/v1/namespaces/{self.namespace}/{kind}"

    def log(self, pod):
        """Return the output of all pods that have had this name."""
        path = self.directory / f"{pod}.log"
        return path.read_text() if path.exists() else ""

    def secret(self, name):
        data = self.objects["secrets"].get(name, {}).get("data", {})
        return {key: base64.b64decode(value) for key, value in data.items()}

    def _start_thread(self, target, *arguments):
        thread = threading.Thread(target=target, args=arguments)
        thread.start()
        self.callback(thread.join)

    def _watch(self, kind, connection):
        with suppress(OSError, HTTPException), connection.getresponse() as events:
            for event in map(json.loads, events):
                changed = {
                    **self.objects[kind],
                    event["object"]["metadata"]["name"]: event["object"],
                }
                if event["type"] == "DELETED":
                    del changed[event["object"]["metadata"]["name"]]
                self.objects[kind] = changed

    def _reconcile(self):
        deleted = set()
        try:
            while not self._stopping.wait(0.1):
                listed = self.objects["pods"]
                for name, manifest in listed.items():
                    if name not in self.pods and manifest["metadata"]["uid"] not in deleted:
                        self.pods = {**self.pods, name: Pod(self, manifest)}
                for name, pod in self.pods.items():
                    if not pod.reconcile(listed.get(name)):
                        deleted.add(pod.uid)
                        self.pods = {n: each for n, each in self.pods.items() if n != name}
                        pod.close()
                self._publish_services()
        finally:
            for pod in self.pods.values():
                pod.close()

    def _publish_services(self):
        """Write DNS records for the services, and round-robin rules for their cluster IPs."""
        records, rules = [], []
        for name, service in self.objects["services"].items():
            spec, domain = service["spec"], f"{name}.{self.namespace}.svc.cluster.local"
            pods = [
                pod
                for pod in self.pods.values()
                if pod.network
                and spec["selector"].items() <= pod.metadata.get("labels", {}).items()
                and (spec.get("publishNotReadyAddresses") or (pod.ready and not pod.terminating))
            ]
            if spec["clusterIP"] == "None":
                named = [pod for pod in pods if pod.spec.get("subdomain") == name]
                records += [(pod.address, f"{pod.spec['hostname']}.{domain}") for pod in named]
                continue
            records.append((spec["clusterIP"], domain))
            for port in spec["ports"] if pods else ():
                targets = ", ".join(
                    f"{n} : {pod.address} . {pod.port(port['targetPort'])}"
                    for n, pod in enumerate(pods)
                )
                rules.append(
                    f"add rule ip services nat ip daddr {spec['clusterIP']}"
                    f" tcp dport {port['port']}"
                    f" dnat ip to numgen inc mod {len(pods)} map {{ {targets} }}"
                )
        hosts = "".join(f"{address} {name} {name}.\n" for address, name in records)
        if hosts != self._hosts:
            (self.dns / "new").write_text(hosts)
            (self.dns / "new").replace(self.dns / "hosts")
        if rules != self._rules:
            chain = "add chain ip services nat { type nat hook prerouting priority -100; }"
            script = "\n".join(["flush ruleset", "add table ip services", chain, *rules, ""])
            with self.control_plane.network.entered():
                subprocess.run(["nft", "-f", "-"], input=script, text=True, check=True)
        self._hosts, self._rules = hosts, rules


class Pod:
    """A pod with one container, and kubelet's work for it."""

    def __init__(self, node, manifest):
        self._node = node
        self.metadata, self.spec = manifest["metadata"], manifest["spec"]
        self.name, self.uid = self.metadata["name"], self.metadata["uid"]
        (self._spec,) = self.spec["containers"]
        self._security = self.spec["securityContext"] | self._spec["securityContext"]
        self._path = f"{node.path('pods')}/{self.name}"
        self._directory = node.directory / self.uid
        self._serial = next(_serials)
        self.address = f"10.244.1.{self._serial}"
        self.network = self.container = self._status = None
        self.ready = self.terminating = self._finished = self._started = False
        self.restarts = 0
        self._next_start_s = self._stop_s = self._kill_s = 0.0
        self._probe_due_s, self._failures, self._projected = {}, {}, {}

    def reconcile(self, manifest):
        """Do what is due. Return False once the pod is gone."""
        if manifest is None or manifest["metadata"]["uid"] != self.uid:
            return False
        if "deletionTimestamp" in manifest["metadata"]:
            return self._terminate()
        if self._finished or not (self.network or self._schedule()):
            return True
        if not self._project_volumes():
            return True
        if self.container is None:
            if time.monotonic() >= self._next_start_s:
                self._start_container()
        elif (status := self.container.process.poll()) is None:
            self._run_probes()
        else:
            self.container, self.ready = None, False
            if self.spec["restartPolicy"] == "Never":
                self._finished = True
                self._report("Failed" if status else "Succeeded")
                return True
            self.restarts += 1
            self._next_start_s = time.monotonic() + _RESTART_DELAY_S
        self._report("Running")
        return True

    def close(self):
        if self.container:
            self.container.kill()
        if self.network:
            self._node.control_plane.network.ip(f"link delete pod{self._serial}")
            self.network.close()

    def port(self, port):
        """Return the number of a port that is given by its name or number."""
        named = {each["name"]: each["containerPort"] for each in self._spec.get("ports", ())}
        return port if isinstance(port, int) else named[port]

    def get(self, port, path, headers=None, timeout_s=30):
        """Send a request to the pod. Return the status and body, or 0 if it does not respond."""
        address = self.address, self.port(port)
        if self._spec["readinessProbe"]["httpGet"].get("scheme") == "HTTPS":
            unverified = ssl._create_unverified_context()  # As kubelet does.
            connection = HTTPSConnection(*address, timeout=timeout_s, context=unverified)
        else:
            connection = HTTPConnection(*address, timeout=timeout_s)
        try:
            with self._node.control_plane.network.entered(), closing(connection):
                connection.request("GET", path, headers=headers or {})
                response = connection.getresponse()
                return response.status, response.read()
        except OSError, HTTPException:
            return 0, b""

    def _schedule(self):
        """Bind the pod to the node and give it an address, once its volume claims exist."""
        self._volumes = {}
        for volume in self.spec.get("volumes", ()):
            path = self._directory / volume["name"]
            if reference := volume.get("persistentVolumeClaim"):
                claim = self._node.objects["persistentvolumeclaims"].get(reference["claimName"])
                if claim is None or "deletionTimestamp" in claim["metadata"]:
                    return False
                path = self._node.directory / claim["metadata"]["uid"]
            self._volumes[volume["name"]] = path
            path.mkdir(parents=True, exist_ok=True)
            os.chown(path, 0, self._security.get("fsGroup", 0))
            path.chmod(0o2777 if "emptyDir" in volume else 0o2775)
        binding = {"metadata": {"name": self.name}, "target": {"kind": "Node", "name": "node"}}
        self._node.control_plane.request("POST", f"{self._path}/binding", binding)
        network, link = Network(), f"pod{self._serial}"
        self._node.control_plane.network.ip(
            f"link add name {link} type veth peer name eth0 netns {network.path}",
            *(f"link set {link} up", f"route add {self.address}/32 dev {link}"),
        )
        network.ip(
            *(f"address add {self.address}/32 dev eth0", "link set eth0 up"),
            f"route add default via {NODE_ADDRESS} dev eth0 onlink",
        )
        self.network = network
        return True

    def _project_volumes(self):
        """Update the Secret and ConfigMap volumes. Return False if one does not exist."""
        for volume in self.spec.get("volumes", ()):
            if source := volume.get("secret"):
                files = self._node.secret(source["secretName"])
            elif source := volume.get("configMap"):
                data = self._node.objects["configmaps"].get(source["name"], {}).get("data", {})
                files = {key: text.encode() for key, text in data.items()}
            else:
                continue
            if not files and not source.get("optional"):
                return False
            if "items" in source:
                files = {i["path"]: files[i["key"]] for i in source["items"] if i["key"] in files}
            if files != self._projected.get(volume["name"]):
                self._projected[volume["name"]] = files
                _swap_files(self._volumes[volume["name"]], files, source["defaultMode"])
        return True

    def _start_container(self):
        image, variables = self._node.image, {}
        for variable in self._spec.get("env", ()):
            source = variable.get("valueFrom", {})
            if field := source.get("fieldRef"):
                value = self.metadata[field["fieldPath"].removeprefix("metadata.")]
            elif secret := source.get("secretKeyRef"):
                value = self._node.secret(secret["name"])[secret["key"]].decode()
            else:
                value = variable["value"]
            variables[variable["name"]] = value
        arguments = self._spec.get("args", [] if "command" in self._spec else image.arguments)
        mounts = [
            (self._volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False))
            for mount in self._spec.get("volumeMounts", ())
            if "serviceaccount" not in mount["mountPath"]
        ]
        self._directory.mkdir(exist_ok=True)
        self._started, self._failures = "startupProbe" not in self._spec, {}
        self.container = Container(
            image,
            self.network,
            self._directory / "root",
            command=[
                re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), word)
                for word in [*self._spec.get("command", image.entrypoint), *arguments]
            ],
            environ={**image.environ, "KUBERNETES_SERVICE_HOST": "10.96.0.1", **variables},
            mounts=[*mounts, (self._node.dns, "/dns", True)],
            security=self._security,
            log=self._node.directory / f"{self.name}.log",
        )

    def _run_probes(self):
        self.ready = self.ready or "readinessProbe" not in self._spec
        for kind in ("livenessProbe", "readinessProbe") if self._started else ("startupProbe",):
            probe = self._spec.get(kind)
            if probe is None or time.monotonic() < self._probe_due_s.get(kind, 0.0):
                continue
            self._probe_due_s[kind] = time.monotonic() + probe["periodSeconds"]
            target = probe["httpGet"]
            status, _ = self.get(target["port"], target["path"], timeout_s=probe["timeoutSeconds"])
            passed = 200 <= status < 400
            self._failures[kind] = 0 if passed else self._failures.get(kind, 0) + 1
            failed = self._failures[kind] >= probe["failureThreshold"]
            self._started = self._started or passed
            if kind == "readinessProbe":
                self.ready = passed or (self.ready and not failed)
            elif failed:
                self.container.kill()

    def _terminate(self):
        now = time.monotonic()
        if not self.terminating:
            self.terminating = True
            sleep = self._spec.get("lifecycle", {}).get("preStop", {}).get("sleep", {})
            self._stop_s = now + sleep.get("seconds", 0)
            self._kill_s = now + self.spec["terminationGracePeriodSeconds"]
        if self.container is None or self.container.process.poll() is not None:
            if not self._finished:
                self.ready = False
                self._report("Succeeded")
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
            self._node.control_plane.request("DELETE", self._path, options)
            return False
        if now >= self._kill_s:
            self.container.kill()
        elif now >= self._stop_s:
            self._stop_s = self._kill_s
            self.container.send_signal(signal.SIGTERM)
        return True

    def _report(self, phase):
        if (phase, self.ready) != self._status:
            self._status = phase, self.ready
            now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            ready = {"type": "Ready", "status": str(self.ready), "lastTransitionTime": now}
            status = {"phase": phase, "conditions": [ready]}
            patch = {"metadata": {"uid": self.uid}, "status": status}
            self._node.control_plane.request("PATCH", f"{self._path}/status", patch)


def _swap_files(volume, files, mode):
    """Replace a volume's files as kubelet does: each is a symlink through the symlink `..data`."""
    version = volume / f"..{time.time_ns()}"
    version.mkdir()
    for name, content in files.items():
        (version / name).write_bytes(content)
        (version / name).chmod(mode)
    (volume / "..data_tmp").symlink_to(version.name)
    (volume / "..data_tmp").replace(volume / "..data")
    for name in files:
        if not (volume / name).is_symlink():
            (volume / name).symlink_to(f"..data/{name}")
