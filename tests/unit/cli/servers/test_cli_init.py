"""`licraft init`: a pool's files fit together, are private where they must be, and are new."""

import re
import shutil
import ssl
import stat
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.x509.oid import ExtendedKeyUsageOID

from licraft.cli.common.connection.connection_settings import PoolOptions
from licraft.cli.init import init
from licraft.config.loading import load_settings
from licraft.config.settings import Settings
from licraft.errors import SettingsError
from licraft.provisioning.certificate_authority import create_ca, issue_certificate
from licraft.provisioning.directory_connection import read_directory_connection
from licraft.provisioning.pool_files import (
    DEFAULT_SERVER_NAMES,
    PlannedPool,
    PlannedServer,
    needs_https,
    parse_server,
    plan_local_servers,
    write_joining_server,
    write_new_pool_files,
)

NOW = datetime(2026, 5, 1, 12, tzinfo=UTC)
UNIT = Path(__file__).resolve().parents[4] / "config/licraft.service"


def run(*arguments: str | Path) -> Result:
    return CliRunner().invoke(init, [str(argument) for argument in arguments])


def all_settings(directory: Path) -> dict[str, Settings]:
    return {path.stem: load_settings(path, {}) for path in directory.glob("*.yaml")}


def test_https_gives_each_server_a_certificate_and_an_https_url(tmp_path):
    result = run(tmp_path / "pool", "--https", "--server=a=a.example:1:2", "--server=b=[::1]:3:4")
    assert f"pool connection --dir {tmp_path}/pool > " in result.output
    for name, settings in all_settings(tmp_path / "pool").items():
        assert [each.api for each in settings.servers] == ["https://a.example:1", "https://[::1]:3"]
        assert settings.api.tls.cert == tmp_path / f"pool/{name}-https.crt"
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(
            settings.api.tls.cert, settings.api.tls.key
        )


@pytest.mark.parametrize(
    ("options", "scheme"),
    [
        ("--server a=10.0.0.11", "https"),
        ("--server a=127.0.0.1 --server b=b.example --site", "https"),
        ("--server a=10.0.0.11 --public-url http://gateway.example", "https"),
        ("--server a=10.0.0.11 --http", "http"),
        ("--server a=localhost --server b=[::1]:1:2", "http"),
        ("--servers 2", "http"),
        ("--servers 2 --https", "https"),
    ],
)
def test_tokens_cross_a_network_unencrypted_only_on_request(tmp_path, options, scheme):
    assert run(tmp_path, *options.split()).exit_code == 0
    for settings in all_settings(tmp_path).values():
        assert {each.api.partition(":")[0] for each in settings.servers} == {scheme}
        assert bool(settings.api.tls) == (scheme == "https")


@pytest.mark.parametrize(
    ("options", "host", "https"),
    [
        ("--server a=10.0.0.11", "10.0.0.12", True),
        ("--server a=10.0.0.11 --http", "10.0.0.12", False),
        ("--servers 1", "10.0.0.12", True),
        ("--servers 1", "127.0.0.1", False),
    ],
)
def test_a_joining_server_uses_http_only_on_loopback_or_on_request(tmp_path, options, host, https):
    run(tmp_path, *options.split())
    (settings,) = all_settings(tmp_path).values()
    assert needs_https(tmp_path, PlannedServer("b", host, 1, 2), settings.servers) == https


def test_a_command_recognizes_a_server_by_another_name_in_its_certificate(tmp_path):
    run(tmp_path / "pool", "--https", "--server=a=a.example:1:2")
    names = [x509.DNSName("old.example")]
    issued = issue_certificate(
        create_ca("pool", NOW), "a", "a.example", NOW, https=True, extra_names=names
    )
    all_settings(tmp_path / "pool")["a"].api.tls.cert.write_text(issued.cert)
    options = PoolOptions(("http://old.example:1",), False, None)
    options.source = str(tmp_path / "pool")
    assert options.urls == ("https://old.example:1",)


def test_witness_gets_the_setting_and_is_not_suggested_to_clients(tmp_path):
    run(tmp_path / "pool", "--witness", "gamma")
    connection = read_directory_connection(tmp_path / "pool", admin=False)
    assert connection.servers == ("http://127.0.0.1:7700", "http://127.0.0.1:7701")
    assert [name for name, s in all_settings(tmp_path / "pool").items() if s.witness] == ["gamma"]


@pytest.mark.parametrize(
    ("name", "reason"),
    [("beta", "not one of the servers: alpha"), ("alpha", "at least one server")],
)
def test_unknown_or_only_server_cannot_be_a_witness(tmp_path, name, reason):
    result = run(tmp_path / "pool", "--servers", "1", "--witness", name)
    assert (result.exit_code, reason in result.output) == (2, True)
    assert not (tmp_path / "pool").exists()


def test_a_public_url_is_written_to_every_file_and_used_in_the_next_steps(tmp_path):
    url = "https://gateway.example/licenses"
    result = run(tmp_path / "pool", "--public-url", f"{url}/")
    assert f"forward {url} to" in result.output
    assert [each.public_url for each in all_settings(tmp_path / "pool").values()] == [url] * 3
    other = load_settings(tmp_path / "pool/alpha.yaml", {"LICRAFT_PUBLIC_URL": "http://other"})
    assert other.public_url == "http://other"
    refused = run(tmp_path / "other", "--public-url", f"{url}/v1")
    assert (refused.exit_code, "without /v1" in refused.output) == (2, True)
    assert not (tmp_path / "other").exists()


def test_three_servers_by_default_whose_configurations_agree(tmp_path):
    pool = tmp_path / "new" / "pool"
    result = run(pool)
    assert result.exit_code == 0, result.output
    found = all_settings(pool)
    assert set(found) == {"alpha", "beta", "gamma"}
    assert len({str(settings.servers) for settings in found.values()}) == 1
    for number, name in enumerate(["alpha", "beta", "gamma"]):
        settings = found[name]
        assert settings.server == name
        assert settings.api.listen == ("127.0.0.1", 7700 + number)
        assert settings.peer_address == ("127.0.0.1", 7800 + number)
        assert settings.data_dir.is_dir()
        assert settings.own_server_entry.api == f"http://127.0.0.1:{7700 + number}"
    assert len({settings.data_dir for settings in found.values()}) == 3
    assert len({settings.license_file for settings in found.values()}) == 3


def test_every_file_in_a_configuration_exists_except_those_added_later(tmp_path):
    assert run(tmp_path, "--servers", "1", "--port", "9000").exit_code == 0
    (settings,) = all_settings(tmp_path).values()
    assert settings.peer_tls
    assert settings.tokens
    named = [settings.peer_tls.ca, settings.peer_tls.cert, settings.peer_tls.key]
    for path in [*named, settings.tokens.admin, settings.tokens.client]:
        assert path.is_file()
    assert settings.vendor_keys == [tmp_path / "vendor.pub"]
    assert settings.api.listen.port == 9000
    assert settings.peer_address.port == 9100


def test_secrets_are_new_strong_and_for_their_owner_only(tmp_path):
    for name in ("one", "two"):
        assert run(tmp_path / name).exit_code == 0
    tokens = [path.read_text().strip() for path in tmp_path.glob("*/*.token")]
    assert len(set(tokens)) == 4
    assert all(len(token) >= 43 for token in tokens)
    secret = [*tmp_path.glob("*/*.token"), *tmp_path.glob("*/*.key")]
    assert len(secret) == 12
    for path in secret:
        assert stat.S_IMODE(path.stat().st_mode) == 0o600, path
    assert not any(token in run(tmp_path / "three").output for token in tokens)


def test_named_servers_listen_where_others_can_reach_them(tmp_path):
    result = run(
        *(tmp_path, "--pool", "2026"),
        *("--server", "no=license1.example.com:7700:7800"),
        *("--server", "2=[fd00::2]:443:7801"),
        *("--server", "c=127.0.0.1:7702:7802"),
    )
    assert result.exit_code == 0, result.output
    found = all_settings(tmp_path)
    assert [entry.name for entry in found["no"].servers] == ["no", "2", "c"]
    assert found["2"].own_server_entry.api == "https://[fd00::2]:443"
    assert found["2"].own_server_entry.peer == "[fd00::2]:7801"
    assert (found["no"].api.listen.host, found["no"].peer_address.host) == ("::", "::")
    assert (found["2"].api.listen.host, found["2"].peer_address.host) == ("::", "::")
    assert (found["c"].api.listen.host, found["c"].peer_address.host) == ("127.0.0.1", "127.0.0.1")
    assert {settings.pool for settings in found.values()} == {"2026"}


def test_each_server_has_the_unit_with_its_own_configuration(tmp_path):
    assert run(tmp_path / "without").exit_code == 0
    assert not [*tmp_path.glob("*/*.service")]
    assert run(tmp_path / "pool", "--systemd").exit_code == 0
    units = {path.stem: path.read_text() for path in tmp_path.glob("*/*.service")}
    assert set(units) == {"alpha", "beta", "gamma"}
    for name, text in units.items():
        assert f"licraft run --config /etc/licraft/{name}.yaml\n" in text
        assert text.replace(f"{name}.yaml", "server.yaml") == UNIT.read_text()


@pytest.mark.parametrize("units", [True, False])
def test_a_server_that_joins_has_a_unit_if_the_others_have_one(tmp_path, units):
    plan = PlannedPool("acme", plan_local_servers(3, 7700), units=units)
    write_new_pool_files(tmp_path, plan, NOW)
    listed = [server.server_list_entry for server in plan.servers]
    new = PlannedServer("delta", "127.0.0.1", 7703, 7803)
    written = [file.name for file in write_joining_server(tmp_path, "acme", listed, new, NOW)]
    assert ("delta.service" in written) is units
    assert write_joining_server(tmp_path, "acme", listed, new, NOW) == []
    config = tmp_path / f"{new.name}.yaml"
    config.write_text(config.read_text().replace("# ", "# In an earlier release's words: "))
    assert write_joining_server(tmp_path, "acme", listed, new, NOW) == []


def test_the_other_configurations_list_a_server_that_joins_and_none_that_has_left(tmp_path):
    plan = PlannedPool("acme", plan_local_servers(3, 7700))
    write_new_pool_files(tmp_path, plan, NOW)
    alpha, beta, _ = (server.server_list_entry for server in plan.servers)
    moved = tmp_path / "beta.yaml"
    moved.write_text("join: true\n" + moved.read_text().replace(":7701", ":7709"))
    moved.chmod(0o640)
    new = PlannedServer("delta", "127.0.0.1", 7702, 7802)
    written = [
        file.name for file in write_joining_server(tmp_path, "acme", [alpha, beta], new, NOW)
    ]
    assert written[-3:] == ["delta.yaml", "alpha.yaml", "beta.yaml"]
    for name in written[-3:]:
        listed = load_settings(tmp_path / name, {}).servers
        assert [server.name for server in listed] == ["alpha", "beta", "delta"]
    kept = load_settings(moved, {})
    assert (kept.join, kept.own_server_entry.api) == (True, "http://127.0.0.1:7709")
    assert moved.stat().st_mode & 0o777 == 0o640


SITE = """
notify:
  # Ann reads these.
  mail: {to: [ann@example.com, bob@example.com], from: licraft@example.com, server: "smtp:587"}
  webhook:
    url: https://chat.example.com/hook?a=1&b=2
usage_keep: 400d
usage_names: false
"""


def test_a_server_that_joins_has_the_settings_of_the_site(tmp_path):
    plan = PlannedPool("acme", plan_local_servers(3, 7700))
    write_new_pool_files(tmp_path, plan, NOW)
    (tmp_path / "alpha.yaml").unlink()
    beta = tmp_path / "beta.yaml"
    text = beta.read_text().replace("[vendor.pub]", "[vendor.pub, other.pub]")
    beta.write_text(text.replace("ttl: 60s", "ttl: 10m") + SITE)
    listed = [server.server_list_entry for server in plan.servers]
    new = PlannedServer("delta", "127.0.0.1", 7703, 7803)
    write_joining_server(tmp_path, "acme", listed, new, NOW)
    theirs, own = load_settings(beta, {}), load_settings(tmp_path / "delta.yaml", {})
    assert (own.notify, own.vendor_keys) == (theirs.notify, theirs.vendor_keys)
    assert (own.ttl_s, own.usage_keep_s, own.usage_names) == (600, 400 * 86_400, False)
    assert (own.server, own.join, own.data_dir.name) == ("delta", True, "delta")
    assert write_joining_server(tmp_path, "acme", listed, new, NOW) == []


@pytest.mark.gate
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_systemd_takes_a_unit(tmp_path):
    assert run(tmp_path / "pool", "--systemd", "--servers", "1").exit_code == 0
    text = (tmp_path / "pool/alpha.service").read_text()
    unit = tmp_path / "licraft.service"
    unit.write_text(text.replace("/opt/licraft/bin/licraft", str(shutil.which("true"))))
    verify = ["systemd-analyze", "verify", unit]
    done = subprocess.run(verify, capture_output=True, text=True, check=False)
    told = [line for line in done.stderr.splitlines() if re.search(r"\blicraft\b", line)]
    assert (done.returncode, told) == (0, [])


def test_a_directory_that_holds_anything_is_left_alone(tmp_path):
    assert run(tmp_path).exit_code == 0
    before = {path: path.read_bytes() for path in tmp_path.glob("*.*")}
    with pytest.raises(SettingsError, match="expected an empty directory"):
        write_new_pool_files(tmp_path, PlannedPool("acme", plan_local_servers(3, 7700)), NOW)
    assert run(tmp_path).exit_code != 0
    assert {path: path.read_bytes() for path in tmp_path.glob("*.*")} == before


def test_a_plan_that_contradicts_itself_writes_nothing(tmp_path):
    twice = tuple(PlannedServer("alpha", "10.0.0.1", port, port + 1) for port in (1, 3))
    with pytest.raises(SettingsError, match=r"servers\.1\.name"):
        write_new_pool_files(tmp_path / "x", PlannedPool("acme", twice), NOW)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--servers", "10"], "expected a whole number from 1 to 9"),
        (["--port", "65535"], "expected a whole number from 1 to 65427"),
        (["--pool", "a b"], "'a b' is not a valid name"),
        (["--server", "alpha"], "NAME=HOST:APIPORT:PEERPORT"),
        (["--server", "alpha=h:1"], "HOST:APIPORT:PEERPORT"),
        (["--server", "alpha=h:1:0"], "HOST:APIPORT:PEERPORT"),
        (["--server", "alpha=::1:1:2"], "HOST:APIPORT:PEERPORT"),
        (["--server", "a/b=h:1:2"], "'a/b' is not a name"),
        (["--server", "ca=h:1:2"], "cannot be a server's name"),
        (["--server", "a=h:1:1"], "port 1 twice"),
        (["--server", "a=h", "--port", "8700"], "give the ports as NAME=HOST:"),
        (["--server", "a=h:1:2", "--servers", "3"], "give one of them"),
        ([f"--server={name}=h{name}:1:2" for name in (*DEFAULT_SERVER_NAMES, "k")], "at most 9"),
    ],
)
def test_wrong_usage_is_refused_before_anything_is_written(tmp_path, arguments, message):
    result = run(tmp_path / "pool", *arguments)
    assert result.exit_code == 2
    assert message in result.output
    assert not (tmp_path / "pool").exists()


def test_parsing_of_server_arguments():
    assert parse_server("a.b_c-1=host:1:2") == PlannedServer("a.b_c-1", "host", 1, 2)
    assert parse_server("a=[::1]:1:2") == PlannedServer("a", "::1", 1, 2)


def test_certificates_prove_the_server_to_its_peers_and_to_nobody_else(tmp_path):
    plan = PlannedPool("acme", (PlannedServer("alpha", "10.0.0.1", 1, 2),))
    write_new_pool_files(tmp_path / "a", plan, NOW)
    write_new_pool_files(tmp_path / "b", plan, NOW)
    certificate = x509.load_pem_x509_certificate((tmp_path / "a/alpha.crt").read_bytes())
    authority = x509.load_pem_x509_certificate((tmp_path / "a/ca.crt").read_bytes())
    other = x509.load_pem_x509_certificate((tmp_path / "b/ca.crt").read_bytes())
    certificate.verify_directly_issued_by(authority)
    with pytest.raises(InvalidSignature):
        certificate.verify_directly_issued_by(other)
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["alpha"]
    assert [str(a) for a in names.get_values_for_type(x509.IPAddress)] == ["10.0.0.1"]
    usage = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert set(usage) == {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH}
    basic = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    assert not basic.ca
    assert certificate.not_valid_before_utc < NOW
    assert certificate.not_valid_after_utc > NOW + timedelta(days=3650)
    key = serialization.load_pem_private_key((tmp_path / "a/alpha.key").read_bytes(), None)
    assert key.public_key() == certificate.public_key()


def test_two_servers_can_shake_hands_with_what_is_written(tmp_path):
    write_new_pool_files(
        tmp_path, PlannedPool("acme", plan_local_servers(2, 7700)), datetime.now(UTC)
    )
    sides = {}
    for name, protocol in (("alpha", ssl.PROTOCOL_TLS_SERVER), ("beta", ssl.PROTOCOL_TLS_CLIENT)):
        context = ssl.SSLContext(protocol)
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_verify_locations(tmp_path / "ca.crt")
        context.load_cert_chain(tmp_path / f"{name}.crt", tmp_path / f"{name}.key")
        sides[name] = context
    to_alpha, to_beta = ssl.MemoryBIO(), ssl.MemoryBIO()
    alpha = sides["alpha"].wrap_bio(to_alpha, to_beta, server_side=True)
    beta = sides["beta"].wrap_bio(to_beta, to_alpha, server_hostname="alpha")
    done: set[ssl.SSLObject] = set()
    for side in [beta, alpha] * 4:
        try:
            side.do_handshake()
            done.add(side)
        except ssl.SSLWantReadError:
            pass
    assert done == {alpha, beta}
    assert ("DNS", "beta") in (alpha.getpeercert() or {})["subjectAltName"]
    assert ("DNS", "alpha") in (beta.getpeercert() or {})["subjectAltName"]
