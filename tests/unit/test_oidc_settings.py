"""Mistakes in the `oidc` section get a clear error."""

import pytest

from licraft.config.validation import validate_settings

PLAIN = [{"name": "alpha", "api": "http://10.0.0.11:7700", "peer": "127.0.0.1:7800"}]


def list_errors(directory, oidc, **changes):
    section = {"issuer": "https://id.example.com/", "client_id": "x", "roles": {"reads": ["a b"]}}
    document = {
        "pool": "acme",
        "server": "alpha",
        "data_dir": "data",
        "api": {"listen": "127.0.0.1:7700"},
        "servers": [{"name": "alpha", "api": "https://alpha:7700", "peer": "127.0.0.1:7800"}],
        "tokens": {"admin": "admin.token", "client": "client.token"},
        "oidc": section | oidc,
    }
    return validate_settings(document | changes, directory, {})[1]


@pytest.mark.parametrize(
    ("oidc", "changes", "error"),
    [
        ({"issuer": "http://id.example.com"}, {}, "expected the provider's issuer URL"),
        ({"issuer": "http://localhost.example.com"}, {}, "expected the provider's issuer URL"),
        ({"issuer": "https://me:hunter2@id"}, {}, "expected the provider's issuer URL"),
        ({"issuer": "https://id/.well-known/openid-configuration"}, {}, "issuer URL"),
        ({"client_id": 123}, {}, "in quotes if YAML takes it for a number"),
        ({"client_secret": "hunter2"}, {}, "oidc.client_secret: found an unknown key"),
        ({"scopes": ["openid profile"]}, {}, "expected text without spaces"),
        ({"roles": {}}, {}, "expected a value for at least one role"),
        ({"roles": {"reads": "auditors"}}, {}, "expected a list"),
        ({"roles": {"reads": [""]}}, {}, "oidc.roles.reads.0"),
        ({"roles": {"administer": ["a"]}}, {}, "expected `administers`?"),
        ({}, {"tokens": "none"}, "since oidc is set"),
        ({}, {"servers": PLAIN}, "oidc needs HTTPS"),
        ({}, {"public_url": "http://licenses.example.com"}, "oidc needs HTTPS"),
    ],
)
def test_a_bad_value_is_explained(tmp_path, oidc, changes, error):
    (found,) = list_errors(tmp_path, oidc, **changes)
    assert error in found
    assert "hunter2" not in found


def test_a_load_balancer_may_provide_https(tmp_path):
    assert list_errors(tmp_path, {}, servers=PLAIN, public_url="https://licenses.example.com") == []
