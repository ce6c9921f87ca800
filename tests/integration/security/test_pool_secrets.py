"""A secret file that has accidentally become world-readable raises a warning."""

import signal

import pytest
from support.real.processes import wait_for

from licraft.config.loading import load_settings
from licraft.daemon.config_alerts import find_exposed_secrets

pytest_plugins = ["support.real.pool_fixtures"]


@pytest.mark.parametrize(("mode", "found"), [(0o600, 0), (0o640, 0), (0o644, 6), (0o604, 6)])
def test_keys_and_tokens_are_for_their_owner_and_its_group(tmp_path, mode, found):
    config = tmp_path / "alpha.yaml"
    config.write_text(
        "{pool: p, server: alpha, data_dir: data,"
        " api: {listen: 127.0.0.1:7700, tls: {cert: a.crt, key: a.key}},"
        " servers: [{name: alpha, api: 'https://127.0.0.1:7700', peer: 127.0.0.1:7800}],"
        " peer_tls: {ca: ca.crt, cert: p.crt, key: p.key},"
        " tokens: {admin: admin.token, client: client.token},"
        " notify: {mail: {to: [a@b.example], from: c@d.example, password_file: mail.key},"
        "  webhook: {url: 'https://a.example', secret_file: hook.key}}}"
    )
    settings = load_settings(config, {})
    assert list(find_exposed_secrets(settings)) == [], "what is missing may come later"
    keys = ("a.key", "p.key", "mail.key", "hook.key", "admin.token", "client.token")
    for name in ("a.crt", "ca.crt", "p.crt", *keys):
        (tmp_path / name).touch()
        (tmp_path / name).chmod(mode if name[-3:] != "crt" else 0o644)
    assert len(list(find_exposed_secrets(settings))) == found


def test_the_default_mode_of_a_kubernetes_secret_is_no_warning(calm, monkeypatch):
    token = calm.directory / "mounted.token"
    token.touch()
    token.chmod(0o644)
    settings = load_settings(calm.directory / "alpha.yaml", {"LICRAFT_TOKENS_CLIENT": str(token)})
    assert [alert.code for alert in find_exposed_secrets(settings)] == ["secret_readable"]
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.9")
    assert list(find_exposed_secrets(settings)) == []


def test_status_and_log_warn_until_the_mode_is_right(calm):
    token = calm.directory / "client.token"
    warning = f"every user on this machine can read {token}"

    def told():
        calm.processes["alpha"].process.send_signal(signal.SIGHUP)
        return warning in calm.licraft("status", at="alpha").stdout.replace("\n  ", " ")

    assert not told()
    token.chmod(0o644)
    try:
        wait_for(told, 20, "the warning")
        assert f"{warning} (`tokens.client`): chmod o-rwx {token}" in calm.logs()
    finally:
        token.chmod(0o600)
    wait_for(lambda: not told(), 20, "no warning")
