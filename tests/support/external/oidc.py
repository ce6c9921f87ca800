"""Identity providers for tests: the real oidc-provider, and tokens that a test signs itself."""

import json
import os
import subprocess
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
from joserfc import jwt
from joserfc.jwk import Key

from licraft.daemon.child_processes import start_child_server, stop_child_servers
from support.network.loopback import free_ports
from support.polling import wait_for
from support.real.processes import READY_S, ServerPool

ROLES = {"administers": ["admins"], "helpdesk": ["desk"], "reads": ["auditors", "leads"]}


def configure_servers(pool: ServerPool, issuer: str, **more: Any) -> None:
    """Add an `oidc` section to each server's file."""
    section = json.dumps({"issuer": issuer, "client_id": "licraft", "roles": ROLES, **more})
    for name in pool.names:
        path = pool.directory / f"{name}.yaml"
        path.write_text(f"{path.read_text()}oidc: {section}\n")


def sign_token(key: Key, issuer: str, header: dict[str, Any] | None = None, **changes: Any) -> str:
    """Return an administrator's ID token. A claim that is changed to None is left out."""
    now = int(time.time())
    claims = {"iss": issuer, "aud": "licraft", "sub": "u-17", "iat": now, "exp": now + 3600}
    claims |= {"preferred_username": "erika", "groups": ["staff", "admins"], **changes}
    header = {"alg": "ES256" if key.key_type == "EC" else "RS256", "kid": key.kid, **(header or {})}
    present = {name: value for name, value in claims.items() if value is not None}
    return jwt.encode(header, present, key, algorithms=[header["alg"]])


def list_documents(issuer: str, *keys: Key, **metadata: str) -> dict[str, bytes]:
    """Return what a provider publishes, by the path below its issuer URL."""
    own = {"issuer": issuer, "token_endpoint": f"{issuer}/token", "jwks_uri": f"{issuer}/keys"}
    return {
        ".well-known/openid-configuration": json.dumps(own | metadata).encode(),
        "keys": json.dumps({"keys": [key.as_dict(private=False) for key in keys]}).encode(),
    }


class Provider:
    """Controls a running oidc-provider."""

    def __init__(self, port: int) -> None:
        self.issuer = f"http://127.0.0.1:{port}"

    def control(self, **changes: Any) -> dict[str, Any]:
        """Change and return the settings in oidc_provider.mjs."""
        return httpx.post(f"{self.issuer}/control", json=changes, trust_env=False).json()


@contextmanager
def run_provider(log: Path, redirect_uris: Iterable[str], **client: str) -> Iterator[Provider]:
    """Run oidc-provider with the client `licraft`, which is public unless `client` says so."""
    (port,) = free_ports(1)
    modules = subprocess.check_output(["npm", "root", "--global"], text=True).strip()
    script = Path(__file__).with_name("oidc_provider.mjs")
    metadata = json.dumps({"redirect_uris": [*redirect_uris], **client})
    command = ["node", str(script), str(port), metadata]
    child = start_child_server("provider", command, log, {**os.environ, "NODE_PATH": modules})
    provider = Provider(port)

    def responds() -> bool:
        assert child.process.poll() is None, log.read_text()
        with suppress(httpx.TransportError):
            return bool(provider.control())
        return False

    try:
        wait_for(responds, READY_S, "the provider listens", poll_s=0.2)
        yield provider
    finally:
        stop_child_servers([child], 10.0)
