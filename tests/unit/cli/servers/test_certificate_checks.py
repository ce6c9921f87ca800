"""`licraft run --check` finds certificates from a company's CA that will not work."""

import pytest
from click.testing import CliRunner
from support.network.company_ca import CLIENT_AUTH, SERVER_AUTH, CompanyCa

from licraft.cli.main import cli

HOST = "lic1.corp.example"


def licraft(*words):
    return CliRunner().invoke(cli, words, standalone_mode=False)


def create_pool(directory, count=2):
    servers = (f"--server={name}=lic{n}.corp.example:7700:7800" for n, name in enumerate("ab", 1))
    assert licraft("init", str(directory), "--https", *[*servers][:count]).exception is None
    company = CompanyCa(directory)
    company.issue("a", HOST)
    company.issue("a-https", HOST, purposes=[SERVER_AUTH])
    return company


def check(directory):
    return licraft("run", "--check", "--config", str(directory / "a.yaml"))


@pytest.mark.parametrize("name", [HOST.upper(), "*.corp.example"])
def test_certificates_for_the_host_are_valid(tmp_path, name):
    company = create_pool(tmp_path)
    company.issue("a", name)
    company.issue("a-https", name)
    done = check(tmp_path)
    assert done.exception is None
    assert "tls" not in done.stderr


@pytest.mark.parametrize(
    ("hosts", "options", "problem"),
    [
        (["lic2.corp.example"], {}, f"or the host of its `peer` address, {HOST}"),
        ([], {}, "it has no subject alternative name"),
        ([HOST], {"purposes": [SERVER_AUTH]}, "missing the extended key usage clientAuth"),
        ([HOST], {"purposes": [CLIENT_AUTH]}, "missing the extended key usage serverAuth"),
        ([HOST], {"chain": False}, "if an intermediate CA issued it, append"),
        ([HOST], {"days": -1}, "certificate has expired"),
    ],
)
def test_a_peer_certificate_that_cannot_work_is_an_error(tmp_path, hosts, options, problem):
    create_pool(tmp_path).issue("a", *hosts, **options)
    assert problem in str(check(tmp_path).exception)


def test_a_single_server_only_gets_a_warning_about_its_name(tmp_path):
    create_pool(tmp_path, 1).issue("a", "other.corp.example")
    done = check(tmp_path)
    assert done.exception is None
    assert "other servers will reject" in done.stderr


@pytest.mark.parametrize(
    ("host", "options", "warning"),
    [
        ("www.corp.example", {}, f"is not valid for {HOST}: it has www.corp.example"),
        (HOST, {"purposes": [CLIENT_AUTH]}, "missing the extended key usage serverAuth"),
        (HOST, {"chain": False}, "issued by CN=Company Issuing"),
        (HOST, {"days": -1}, "expired on"),
    ],
)
def test_an_https_certificate_that_clients_reject_is_a_warning(tmp_path, host, options, warning):
    create_pool(tmp_path).issue("a-https", host, **options)
    done = check(tmp_path)
    assert done.exception is None
    assert warning in done.stderr


def test_an_https_key_of_another_certificate_is_an_error(tmp_path):
    create_pool(tmp_path)
    (tmp_path / "a-https.key").write_bytes((tmp_path / "a.key").read_bytes())
    assert "does not belong to cert" in str(check(tmp_path).exception)
