"""Commands that validate or ask for confirmation before an irreversible action."""

import os
import pty
import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from licraft.alerts.alerts import make_alert
from licraft.cli.main import cli
from licraft.errors import SettingsError


def test_run_check_validates_the_configuration_without_starting(tmp_path):
    def run(*words):
        return CliRunner().invoke(cli, words, standalone_mode=False)

    assert run("init", str(tmp_path / "pool")).exception is None
    check = "run", "--check", "--config", str(tmp_path / "pool/alpha.yaml")
    assert "the configuration and its files are valid" in run(*check).stdout
    assert not list(tmp_path.glob("pool/data/alpha/*"))
    (tmp_path / "pool/alpha.key").write_bytes((tmp_path / "pool/beta.key").read_bytes())
    fault = run(*check).exception
    assert isinstance(fault, SettingsError)
    assert "does not belong to cert" in str(fault)


@pytest.mark.gate
@pytest.mark.parametrize(("answer", "status"), [(b"n\n", 1), (b"\n", 1), (b"y\n", 0)])
def test_only_yes_at_the_prompt_lets_a_command_go_on(tmp_path, answer, status):
    (tmp_path / "alpha.yaml").touch()
    keys, terminal = pty.openpty()
    os.write(keys, answer)
    command = [sys.executable, "-m", "licraft", "pool", "allow-empty", "--dir", str(tmp_path)]
    done = subprocess.run(command, stdin=terminal, stderr=terminal, timeout=60, check=False)
    os.close(terminal)
    said = b""
    while b"[y/N]" not in said:
        said += os.read(keys, 4096)
    os.close(keys)
    assert b"grants the old pool's seats again" in said
    assert (done.returncode, (tmp_path / "allow-empty").exists()) == (status, status == 0)


def test_without_a_terminal_the_refusal_names_the_consequence_and_the_option(tmp_path):
    (tmp_path / "alpha.yaml").touch()
    words = ["pool", "allow-empty", "--dir", str(tmp_path)]
    refused = CliRunner().invoke(cli, words, input="y\n")
    assert (refused.exit_code, (tmp_path / "allow-empty").exists()) == (1, False)
    assert "grants the old pool's seats again" in refused.stderr
    assert "use --yes" in refused.stderr
    assert CliRunner().invoke(cli, [*words, "--yes"]).exit_code == 0
    assert (tmp_path / "allow-empty").exists()


def test_server_certificate_overwrites_another_cas_files_only_with_yes(tmp_path):
    pool = tmp_path / "pool"
    issue = ["server", "certificate", "alpha", "--dir", str(pool)]
    assert CliRunner().invoke(cli, ["init", str(pool)]).exit_code == 0
    assert [CliRunner().invoke(cli, issue).exit_code for _ in range(2)] == [0, 0]
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string("CN=Company CA")
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + timedelta(days=9))
    bought = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    (pool / "alpha-https.crt").write_bytes(bought)
    refused = CliRunner().invoke(cli, issue)
    assert (refused.exit_code, "from another CA" in refused.stderr) == (1, True)
    assert (pool / "alpha-https.crt").read_bytes() == bought
    assert CliRunner().invoke(cli, [*issue, "--yes"]).exit_code == 0
    assert (pool / "alpha-https.crt").read_bytes() != bought


def test_check_overwrites_only_its_own_state_file(tmp_path, monkeypatch):
    alert = make_alert("pool_unreachable", "no server responds")
    monkeypatch.setattr("licraft.cli.check._collect_alerts", lambda _: ([alert], None))
    seen = tmp_path / "seen"

    def check():
        return CliRunner().invoke(cli, ["check", "--seen", str(seen)], standalone_mode=False)

    for content in (b"pool: acme\n", b'[{"id": "order-1"}]', b'["\xff"]'):
        seen.write_bytes(content)
        assert "is not a state file" in str(check().exception)
        assert seen.read_bytes() == content
    seen.unlink()
    os.mkfifo(seen)
    assert "is not a state file" in str(check().exception)
    assert seen.is_fifo()
    seen.unlink()
    seen.touch()  # As mktemp leaves it.
    assert [check().stdout for _ in range(2)] == ["! no server responds\n", ""]
