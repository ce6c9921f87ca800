"""A real Kubernetes control plane that enforces the `restricted` Pod Security Standard."""

import json
import os
import secrets
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing
from http.client import HTTPException, HTTPSConnection

from support.polling import wait_for

from kubernetes.containers import DIE_WITH_PARENT, Network

NODE_ADDRESS = "10.244.0.1"
SERVICE_NETWORK = "10.96.0.0/16"
TIMEOUT_S = 240
_CONTROLLERS = "statefulset,job,serviceaccount,pvc-protection,garbagecollector"
_POD_SECURITY = {
    "apiVersion": "pod-security.admission.config.k8s.io/v1",
    "kind": "PodSecurityConfiguration",
    "defaults": {"enforce": "restricted", "warn": "restricted"},
}
_ADMISSION = {
    "apiVersion": "apiserver.config.k8s.io/v1",
    "kind": "AdmissionConfiguration",
    "plugins": [{"name": "PodSecurity", "configuration": _POD_SECURITY}],
}


def wait_for_cluster(condition, what, timeout_s=TIMEOUT_S):
    """Poll slowly, to leave the processor to the cluster. Return the first true value."""
    return wait_for(condition, timeout_s, what, poll_s=0.2)


class ControlPlane(ExitStack):
    """etcd, kube-apiserver and kube-controller-manager, with their files in `directory`."""

    def __init__(self, directory):
        super().__init__()
        self.directory = directory
        self._token = secrets.token_hex()
        self._certificate = directory / "apiserver.crt"
        self.environ = {
            "PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}",
            "HOME": str(directory),
            "KUBECONFIG": str(directory / "kubeconfig"),
        }

    def start(self):
        self.network = self.enter_context(closing(Network()))
        self.network.ip(f"address add {NODE_ADDRESS}/32 dev lo")
        self._write_files()
        self._start("etcd", "--data-dir=etcd", "--unsafe-no-fsync")
        api_server = self._start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            *("--bind-address=127.0.0.1", f"--advertise-address={NODE_ADDRESS}"),
            *("--tls-cert-file=apiserver.crt", "--tls-private-key-file=apiserver.key"),
            *("--token-auth-file=tokens.csv", "--authorization-mode=AlwaysAllow"),
            "--anonymous-auth=false",
            "--service-account-issuer=https://kubernetes.default.svc",
            "--service-account-key-file=apiserver.key",
            "--service-account-signing-key-file=apiserver.key",
            f"--service-cluster-ip-range={SERVICE_NETWORK}",
            "--admission-control-config-file=admission.json",
            "--enable-priority-and-fairness=false",
        )
        wait_for_cluster(lambda: api_server.poll() or self._is_ready(), "kube-apiserver")
        assert api_server.returncode is None, (self.directory / "kube-apiserver.log").read_text()
        self._start(
            "kube-controller-manager",
            *("--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"),
            f"--controllers={_CONTROLLERS}",
        )

    def run(self, command, directory=None, *, stdin=None, status=0):
        """Run a shell command as the cluster's administrator, and return all that it printed."""
        with self.network.entered():
            done = subprocess.run(
                ["bash", "-o", "pipefail", "-ec", command],
                input=stdin or "",
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                cwd=directory or self.directory,
                env=self.environ,
                timeout=2 * TIMEOUT_S,
                check=False,
            )
        assert done.returncode == status, f"{command}\n{done.stdout}"
        return done.stdout

    def request(self, method, path, body=None):
        """Send a request to the API server, and return the response's status and body."""
        with closing(self.open(method, path, body)) as connection:
            response = connection.getresponse()
            return response.status, response.read()

    def open(self, method, path, body=None):
        """Send a request to the API server, and return the connection."""
        context = ssl.create_default_context(cafile=self._certificate)
        connection = HTTPSConnection("127.0.0.1", 6443, context=context)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        with self.network.entered(), ExitStack() as on_failure:
            on_failure.callback(connection.close)
            connection.request(method, path, body and json.dumps(body), headers)
            on_failure.pop_all()
        return connection

    def _is_ready(self):
        try:
            return self.request("GET", "/readyz")[0] == 200
        except OSError, HTTPException:
            return False

    def _write_files(self):
        (self.directory / "tokens.csv").write_text(f"{self._token},admin,1,system:masters\n")
        (self.directory / "admission.json").write_text(json.dumps(_ADMISSION))
        server = {"server": "https://127.0.0.1:6443", "certificate-authority": "apiserver.crt"}
        kubeconfig = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (self.directory / "kubeconfig").touch(0o600)
        (self.directory / "kubeconfig").write_text(json.dumps(kubeconfig))
        self.run(
            "openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=test"
            " -addext subjectAltName=IP:127.0.0.1 -keyout apiserver.key -out apiserver.crt"
        )

    def _start(self, program, *arguments):
        with self.network.entered(), (self.directory / f"{program}.log").open("wb") as log:
            process = subprocess.Popen(
                [*DIE_WITH_PARENT, program, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                env={**self.environ, "GOGC": "400"},
            )
        self.callback(process.wait)
        self.callback(process.kill)
        return process
