"""The files in a pool directory when certificates and tokens are renewed, and the related
warnings.
"""

import stat
from contextvars import copy_context
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from support.network.company_ca import CompanyCa

from licraft.api.access import SharedTokens
from licraft.api.credentials import MAX_ADDRESSES, CredentialsInUse
from licraft.api.routes import CLIENT_ROUTES
from licraft.errors import SettingsError
from licraft.provisioning.certificate_authority import create_ca, issue_certificate
from licraft.provisioning.certificate_renewal import CertificateRenewer
from licraft.provisioning.pool_directory import add_token, read_servers
from licraft.provisioning.pool_files import (
    PlannedPool,
    load_pool_ca,
    plan_local_servers,
    write_new_pool_files,
)
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.system.certificates import CertificateExpiryMonitor

NOW = datetime(2026, 5, 1, tzinfo=UTC)


@pytest.fixture
def folder(tmp_path):
    write_new_pool_files(tmp_path, PlannedPool("acme", plan_local_servers(2, 7700)), NOW)
    return tmp_path


def renewal(folder, days=0):
    return CertificateRenewer(folder, read_servers(folder), NOW + timedelta(days=days))


def with_https(folder, stem, certificate=None):
    config = folder / "alpha.yaml"
    tls = f"7700, tls: {{cert: {stem}.crt, key: {stem}.key}}}}"
    text = config.read_text().replace("7700}", tls)
    config.write_text(text.replace("http://127.0.0.1:7700", "https://127.0.0.1:7700"))
    if certificate:
        (folder / f"{stem}.crt").write_text(certificate.cert)
        (folder / f"{stem}.key").write_text(certificate.key)


def read(path):
    return x509.load_pem_x509_certificate(path.read_bytes())


@pytest.mark.parametrize(("days", "renewed"), [(2800, False), (2850, True)])
def test_ca_is_renewed_when_the_https_certificate_would_outlast_it(folder, days, renewed):
    old = read(folder / "ca.crt")
    assert (renewal(folder, days).renew_ca() is not None) is renewed
    assert (read(folder / "ca.crt") != old) is renewed
    list(renewal(folder, days).renew_peer_certificates())
    for authority in (old, read(folder / "ca.crt")):
        read(folder / "beta.crt").verify_directly_issued_by(authority)


def test_a_renewed_certificate_keeps_its_names_and_its_key_the_mode(folder):
    alias = x509.DNSName("licenses.example.com")
    with load_pool_ca(folder) as authority:
        with_https(
            folder,
            "web",
            issue_certificate(authority, "alpha", "127.0.0.1", NOW, extra_names=[alias]),
        )
    (folder / "web.key").chmod(0o644)
    assert [file.name for file, _ in renewal(folder).renew_https_certificates()] == ["web.crt"]
    names = read(folder / "web.crt").extensions.get_extension_for_class(x509.SubjectAlternativeName)
    assert alias in names.value
    assert stat.S_IMODE((folder / "web.key").stat().st_mode) == 0o640


def test_certificate_of_another_ca_is_not_renewed(folder):
    bought = issue_certificate(create_ca("acme", NOW), "alpha", "127.0.0.1", NOW, https=True)
    with_https(folder, "web", bought)
    assert list(renewal(folder).renew_https_certificates()) == []
    assert list(renewal(folder).list_external_https_certificates()) == [
        ("alpha", NOW + timedelta(days=820))
    ]
    renewal(folder).add_new_ca()
    assert (folder / "web.crt").read_text() == bought.cert
    assert not (folder / "ca-both.crt").exists()


def test_certificates_of_a_company_are_never_replaced(folder):
    company = CompanyCa(folder)
    for name in ("alpha", "beta", "web"):
        company.issue(name, "127.0.0.1")
    with_https(folder, "web")
    (folder / "issuing.crt").replace(folder / "ca.crt")
    before = {path: path.read_bytes() for path in folder.glob("*.*")}
    renewer = renewal(folder)
    assert not renewer.uses_pool_ca
    assert [*renewer.renew_peer_certificates(), *renewer.renew_https_certificates()] == []
    assert [name for name, _ in renewer.list_external_peer_certificates()] == ["alpha", "beta"]
    assert [name for name, _ in renewer.list_external_https_certificates()] == ["alpha"]
    with pytest.raises(SettingsError, match="nothing was changed"):
        renewer.add_new_ca()
    assert {path: path.read_bytes() for path in folder.glob("*.*")} == before


def test_ca_is_not_replaced_while_clients_see_the_peer_certificate(folder):
    with_https(folder, "alpha")
    before = (folder / "ca.key").read_text()
    with pytest.raises(SettingsError, match="would lock out clients"):
        renewal(folder).add_new_ca()
    assert (folder / "ca.key").read_text() == before


def test_key_of_another_ca_signs_nothing(folder):
    (folder / "ca.key").write_text(create_ca("acme", NOW).key)
    with pytest.raises(SettingsError, match=r"ca\.key does not belong to ca\.crt"):
        renewal(folder).renew_ca()


def test_only_configurations_count_as_servers(folder):
    (folder / "policy.yaml").write_text("number: 1\nrules: []\n")
    assert [server.name for server in read_servers(folder)] == ["alpha", "beta"]
    (folder / "alpha (copy).yaml").write_text((folder / "alpha.yaml").read_text())
    with pytest.raises(SettingsError, match="move one of them away"):
        read_servers(folder)


def test_new_token_is_prepended_to_a_windows_token_file(folder):
    (folder / "client.token").write_bytes("the-old-one\r\n".encode("utf-16"))
    assert add_token(read_servers(folder), "client") == [folder / "client.token"]
    assert (folder / "client.token").read_text().split()[1:] == ["the-old-one"]


def test_certificate_expiry_is_logged_as_it_nears_and_at_each_reload(caplog):
    expiries, told = CertificateExpiryMonitor(), []
    expiries.track_certificate("a.crt", 40 * 86_400)
    for day in range(43):
        caplog.clear()
        if day == 20:
            expiries.track_certificate("a.crt", 40 * 86_400)
        expiries.log_due_warnings(day * 86_400)
        told += [40 - day for _ in caplog.records]
    assert told == [30, 20, 14, 7, 1, 0]


def test_tracking_of_old_token_use_is_bounded_and_ignores_other_tokens():
    class Answering:
        def __init__(self, call):
            self.route = call

    inner = replace(CLIENT_ROUTES[0], handler=lambda *_: "answer")
    usual, credentials = Answering(inner), CredentialsInUse()
    tokens = SharedTokens(frozenset("a"), frozenset("no"), old=frozenset("o"))
    credentials.set_tokens(tokens)
    assert credentials.select_endpoint(usual, b"Bearer n", Answering) is usual
    noting = credentials.select_endpoint(usual, b"bearer  o", Answering)
    for number in range(MAX_ADDRESSES + 1):
        context = copy_context()
        context.run(CLIENT_ADDRESS.set, str(number))
        assert context.run(noting.route.handler, None, None, {}) == "answer"
    credentials.set_tokens(tokens)  # A reload forgets nobody.
    (old,) = [
        token for token in credentials.build_route().handler(None, None, {}).tokens if token.old
    ]
    assert (len(old.uses), old.uses[-1].address, old.truncated) == (MAX_ADDRESSES, "1", True)
