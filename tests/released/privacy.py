"""A pool that limits who sees names and for how long, from format 9 on.

It was first used some days before the recording. The names and audit records of that day have
expired. `sign-in` has the keys that a server has fetched from an identity provider.
"""

import asyncio
import contextlib
import gzip
import json
import os
import shutil
import tempfile
import time
from functools import partial
from pathlib import Path
from unittest import mock

from joserfc.jwk import ECKey
from support.external.oidc import ROLES, list_documents, sign_token
from support.real.processes import READY_S, ServerPool, wait_for

from licraft.api import oidc
from licraft.client import Client
from licraft.config.settings import OidcSettings
from licraft.vendor import make_code
from released import data, earlier, exports, holdings, short_log, text

LEAVER = "zebulon"
"""The user whose name has expired."""
DAYS_AGO = 4
AGES = "usage_names: 2d\naudit_keep: 2d\n"
POLICY = """\
number: {}
groups:
  design: "u*"
rules:
- {{limit: cad, for: everyone, each: 3}}
- {{limit: cad, for: group design, together: 8}}
"""
ISSUER = "https://login.example/acme"
"""Nothing is fetched from here."""
YEAR_2999_S = 32_472_144_000


def describe(url, token, first_day):
    """Return what the commands report about the pool's tokens and its past."""
    with mock.patch.dict(os.environ, {"LICRAFT_TOKEN": token}):
        found = {
            each: data.run(each, url) for each in ("audit show", "admin list", "policy history")
        }
        for record in found["audit show"]["records"]:
            del record["text"]  # It is for people.
        for by in ("group", "project", "version"):
            rows = data.run(f"report usage --by {by} --from {first_day}", url)["shares"]
            # The hours grow, because a seat is still held.
            found[by] = {row["name"]: [row["requests"], row["denied"]] for row in rows}
    return found


def open_provider(folder):
    """Return a server's identity provider, as it is before its first fetch."""
    settings = OidcSettings(issuer=ISSUER, client_id="licraft", roles=ROLES)
    return oidc.IdentityProvider(settings, folder, None)


# --- Recording a new format ---


def write(folder):
    _write_sign_in(folder / "sign-in")
    began_s = time.time() - DAYS_AGO * holdings.DAY_S
    with (
        tempfile.TemporaryDirectory() as name,
        contextlib.closing(ServerPool(Path(name, "pool"), 1, lease_s=3, ttl_s=120)) as pool,
    ):
        pool.start(run=partial(earlier.command_of, began_s))
        pool.wait_ready()
        terms = {"version": "2027", "options": {"edition": "pro"}}
        with _connect(pool) as client:
            client.add_codes([make_code(pool.vendor, feature="cad", count=12, **terms)])
            client.install_policy(POLICY.format(1))
            client.install_policy(POLICY.format(2))
            tokens = {"expired": client.add_administrator("gil", "reads", expires_in=3600).token}
        _use(pool, LEAVER)
        _expire(pool)
        with _connect(pool) as client:
            etag = pool.get("alpha", "/v1/policy").headers["etag"]
            client.install_policy(POLICY.format(3))
            client.install_policy(POLICY.format(4))
            tokens["helpdesk"] = client.add_administrator(
                "hank", "helpdesk", expires_in=86_400
            ).token
            client.set_pool(client_names=False)
        _use(pool, "ann")
        exports.write_backup(folder / "saved-pool", pool)
        wait_for((pool.directory / "data/alpha/snapshot").exists, READY_S, "a snapshot")
        # The last grant dates the recording (see `data.recorded_at_s`).
        assert pool.checkout("alpha", "cad", 1, id="ann-1", client=data.ANN).status == 201
        data.keep_directory(pool, folder / "data")
        for role in ("admin", "client"):
            shutil.copy(pool.directory / f"{role}.token", folder / "data")
        tokens |= {"admin": pool.admin, "client": pool.client}
    config = data.CONFIG.replace("none", "{admin: admin.token, client: client.token}")
    (folder / "data/alpha.yaml").write_text(config + AGES)
    first_day = time.strftime("%Y-%m-%d", time.gmtime(began_s - holdings.DAY_S))  # In any zone.
    with data.served(folder / "data") as (url, _):
        answers = describe(url, tokens["admin"], first_day)
    recorded = {"tokens": tokens, "etag": etag, "first_day": first_day, "answers": answers}
    (folder / "recorded.json").write_text(text.dump(recorded) + "\n", "utf-8")


def _connect(pool):
    return Client([pool.urls["alpha"]], pool.admin, user="bob", host="ws2")


def _use(pool, user):
    """Log grants and a denial, from enough users for their group and project to be kept."""
    seats = []
    for name in (user, *(f"u{number}" for number in range(5))):
        client = {"user": name, "host": "ws1", "project": "bridge"}
        seats.append(pool.grant("alpha", wait=30, version="2027", client=client)["token"])
    denied = pool.checkout("alpha", "cad", 3, version="2027", options=holdings.PRO, client=client)
    assert denied.code == "limit_reached", denied
    pool.checkin("alpha", *seats)
    time.sleep(10)  # Events reach the usage log after a few seconds.


def _expire(pool):
    """Restart the server today, and wait until it has removed what is too old."""
    pool.stop("alpha")
    config = pool.directory / "alpha.yaml"
    config.write_text(config.read_text() + AGES)
    pool.start(run=short_log.command_of)
    pool.wait_ready()
    directory = pool.directory / "data/alpha"

    def has_expired():
        first = json.loads((directory / "audit.log").read_bytes().partition(b"\n")[0])
        return first["number"] > 1 and LEAVER.encode() not in read_usage_files(directory)

    wait_for(has_expired, 150, "names and audit records have expired", poll_s=1.0)


def read_usage_files(directory):
    """Return the lines of all files of a usage log."""
    files = sorted(directory.glob("usage/usage-*.jsonl*"))
    return b"".join(
        gzip.decompress(file.read_bytes()) if file.suffix == ".gz" else file.read_bytes()
        for file in files
    )


def _write_sign_in(folder):
    folder.mkdir(parents=True)
    key = ECKey.generate_key("P-256", {"kid": "first"})
    documents = list_documents(ISSUER, key)
    with mock.patch.object(oidc, "_download", lambda url, _: documents[url[len(ISSUER) + 1 :]]):
        asyncio.run(open_provider(folder)._refresh_keys())
    (folder / "id-token.txt").write_text(sign_token(key, ISSUER, iat=None, exp=YEAR_2999_S))
