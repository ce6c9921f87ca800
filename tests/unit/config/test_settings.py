"""Settings: what a configuration means, and every problem at once with its path."""

from ipaddress import ip_network
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from licraft.config.loading import load_settings, parse_settings
from licraft.config.settings import Settings
from licraft.daemon.config_alerts import find_likely_mistakes
from licraft.errors import SettingsError

FOLDER = Path("/etc/licraft")


def servers(*names: str) -> list[dict[str, str]]:
    return [
        {"name": name, "api": f"http://127.0.0.1:{7700 + n}", "peer": f"127.0.0.1:{7800 + n}"}
        for n, name in enumerate(names)
    ]


def document(**changes: Any) -> dict[str, Any]:
    """Return the minimal valid configuration with changes applied; a value of `...` removes the
    key.
    """
    least = {
        "pool": "acme",
        "server": "alpha",
        "data_dir": "data/alpha",
        "api": {"listen": "127.0.0.1:7700"},
        "servers": servers("alpha", "beta", "gamma"),
        "tokens": "none",
    }
    return {key: value for key, value in {**least, **changes}.items() if value is not ...}


def settings(environ: dict[str, str] | None = None, **changes: Any) -> Settings:
    text = yaml.safe_dump(document(**changes))
    return parse_settings(text, source="alpha.yaml", directory=FOLDER, environ=environ or {})


def problems(environ: dict[str, str] | None = None, **changes: Any) -> list[str]:
    with pytest.raises(SettingsError) as caught:
        settings(environ, **changes)
    assert caught.value.source == "alpha.yaml"
    return caught.value.problems


TOKENS = {"admin": "admin.token", "client": "client.token"}
PEER_TLS = {"ca": "ca.crt", "cert": "alpha.crt", "key": "/keys/alpha.key"}


def test_minimal_configuration_has_the_documented_defaults():
    assert settings().model_dump() == {
        "pool": "acme",
        "server": "alpha",
        "join": False,
        "generation": None,
        "witness": False,
        "data_dir": FOLDER / "data/alpha",
        "api": {"listen": ("127.0.0.1", 7700), "tls": None, "proxies": []},
        "servers": servers("alpha", "beta", "gamma"),
        "peer_listen": None,
        "peer_tls": None,
        "pool_secret": None,
        "license_file": None,
        "vendor_keys": [],
        "public_url": None,
        "client_urls": [],
        "outbound": {"proxy": None, "proxy_password_file": None, "no_proxy": "", "ca_file": None},
        "ldap": None,
        "tokens": None,
        "lease_s": 3.0,
        "ttl_s": 60.0,
        "drift": 0.01,
        "borrowing": {"threshold": 0.8},
        "leader_handback": True,
        "expiry_grace_s": 604_800.0,
        "usage_keep_s": None,
        "usage_names": True,
        "audit_keep_s": None,
        "oidc": None,
        "license_updates": False,
        "notify": {
            "after_s": 120.0,
            "advice": True,
            "mail": None,
            **dict.fromkeys(("webhook", "slack", "teams", "mattermost", "pagerduty", "ca_file")),
            "command": None,
        },
        "log": {"format": "json", "level": "info"},
    }
    assert settings().own_server_entry == settings().servers[0]
    assert settings().peer_address == ("127.0.0.1", 7800)


def test_every_key_is_read_and_paths_are_relative_to_the_file():
    found = settings(
        server="beta",
        join=True,
        api={
            "listen": "[::]:7701",
            "tls": {"cert": "api.crt", "key": "/keys/api.key"},
            "proxies": ["10.0.0.5", "10.1.2.3/16"],
        },
        servers=[
            {"name": "alpha", "api": "http://10.0.0.1", "peer": "[fd00::1]:7800"},
            {"name": "beta", "api": "https://beta.example.com/", "peer": "beta:7800"},
        ],
        peer_listen="0.0.0.0:7801",
        peer_tls=PEER_TLS,
        pool_secret="pool.secret",
        license_file="../acme.lic",
        vendor_keys=["vendor.pub", "/keys/other.pub"],
        tokens=TOKENS,
        lease="500ms",
        ttl="2m",
        drift=0,
        borrowing={"threshold": 1},
        leader_handback=False,
        expiry_grace="2d",
        usage_keep="400d",
        usage_names="90d",
        audit_keep="2d",
        oidc={"issuer": "https://login.example.com", "client_id": "lic", "roles": {"reads": ["a"]}},
        license_updates=True,
        client_urls=["https://203.0.113.5:7701/"],
        outbound={"proxy": "http://ann:s@proxy:3128", "no_proxy": "chat", "ca_file": "office.crt"},
        notify={
            "after": "5m",
            "mail": {"to": ["ann@example.com"], "from": "pool@example.com", "server": "mx:587"},
            "webhook": {"url": "https://chat.example.com/hooks/1?x=2", "secret_file": "hook"},
            "command": "/usr/local/bin/tell",
        },
        log={"format": "text", "level": "debug"},
    )
    assert found.model_dump() == {
        "public_url": None,
        "client_urls": ["https://203.0.113.5:7701"],
        "outbound": {
            "proxy": "http://ann:s@proxy:3128",
            "proxy_password_file": None,
            "no_proxy": "chat",
            "ca_file": FOLDER / "office.crt",
        },
        "ldap": None,
        "pool": "acme",
        "server": "beta",
        "join": True,
        "generation": None,
        "witness": False,
        "data_dir": FOLDER / "data/alpha",
        "api": {
            "listen": ("::", 7701),
            "tls": {"cert": FOLDER / "api.crt", "key": Path("/keys/api.key")},
            "proxies": [ip_network("10.0.0.5"), ip_network("10.1.0.0/16")],
        },
        "servers": [
            {"name": "alpha", "api": "http://10.0.0.1:80", "peer": "[fd00::1]:7800"},
            {"name": "beta", "api": "https://beta.example.com:443", "peer": "beta:7800"},
        ],
        "peer_listen": ("0.0.0.0", 7801),
        "peer_tls": {
            "ca": FOLDER / "ca.crt",
            "cert": FOLDER / "alpha.crt",
            "key": Path("/keys/alpha.key"),
        },
        "pool_secret": FOLDER / "pool.secret",
        "license_file": FOLDER / "../acme.lic",
        "vendor_keys": [FOLDER / "vendor.pub", Path("/keys/other.pub")],
        "tokens": {"admin": FOLDER / "admin.token", "client": FOLDER / "client.token"},
        "lease_s": 0.5,
        "ttl_s": 120.0,
        "drift": 0.0,
        "borrowing": {"threshold": 1.0},
        "leader_handback": False,
        "expiry_grace_s": 172_800.0,
        "usage_keep_s": 34_560_000.0,
        "usage_names": 7_776_000.0,
        "audit_keep_s": 172_800.0,
        "oidc": {
            "issuer": "https://login.example.com",
            "client_id": "lic",
            "claim": "groups",
            "scopes": ["openid", "profile"],
            "roles": {"administers": [], "helpdesk": [], "reads": ["a"]},
        },
        "license_updates": True,
        "notify": {
            "after_s": 300.0,
            "advice": True,
            "mail": {
                "to": ["ann@example.com"],
                "sender": "pool@example.com",
                "server": ("mx", 587),
                "security": None,
                "user": "",
                "password_file": None,
            },
            "webhook": {
                "url": "https://chat.example.com/hooks/1?x=2",
                "url_file": None,
                "secret_file": FOLDER / "hook",
            },
            **dict.fromkeys(("slack", "teams", "mattermost", "pagerduty", "ca_file")),
            "command": Path("/usr/local/bin/tell"),
        },
        "log": {"format": "text", "level": "debug"},
    }


@pytest.mark.parametrize(
    ("written", "seconds"),
    [("3s", 3.0), ("500ms", 0.5), ("0.5m", 30.0), ("1h", 3600.0), ("1d", 86400.0), (90, 90.0)],
)
def test_durations(written, seconds):
    assert settings(lease="50ms", ttl=written).ttl_s == seconds


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"pool": ...}, "pool: found nothing; expected"),
        ({"pool": ""}, "pool: found ''; expected a name"),
        ({"pool": 5}, "pool: found 5; expected a name"),
        ({"pool": "x" * 65}, "pool: found"),
        ({"server": "../alpha"}, "server: found '../alpha'; expected a name"),
        ({"data_dir": 5}, "data_dir: found 5; expected a path"),
        (
            {"borrowing": {"threshold": "0.8"}},
            "borrowing.threshold: found '0.8'; expected 0.8 without quotes",
        ),
        (
            {"borrowing": {"threshold": "8"}},
            "borrowing.threshold: found '8'; expected a number above 0",
        ),
        ({"witness": "false"}, "witness: found 'false'; expected false without quotes"),
        ({"api": {"listen": "7700"}}, "api.listen: found '7700'; expected host:port"),
        ({"api": {"listen": "127.0.0.1:0"}}, "api.listen: found"),
        ({"api": {"listen": "127.0.0.1:65536"}}, "api.listen: found"),
        ({"api": {"listen": "::1:7700"}}, "api.listen: found"),
        (
            {"api": {"listen": "127.0.0.1:7700", "proxies": ["nginx"]}},
            "found 'nginx'; expected an address or a network, such as 10.0.0.5 or 10.1.0.0/16",
        ),
        ({"api": {}}, "api.listen: found nothing; expected host:port"),
        ({"api": "127.0.0.1:7700"}, "expected keys below it: listen, tls"),
        ({"api": {"listen": "127.0.0.1:7700", "tls": {"cert": "a"}}}, "api.tls.key: found nothing"),
        ({"servers": []}, "servers: found 0 entries; expected 1 to 9"),
        ({"servers": servers("alpha", *"bcdefghij")}, "servers: found 10 entries; expected 1 to 9"),
        (
            {"servers": ["alpha"]},
            "servers.0: found 'alpha'; expected keys below it: name, api, peer",
        ),
        (
            {"servers": [*servers("alpha"), {"name": "b", "peer": "b:1"}]},
            "servers.1.api: found nothing",
        ),
        (
            {"tokens": ...},
            "tokens: found nothing; expected {admin: FILE, client: FILE}, or `tokens: none`",
        ),
        ({"tokens": None}, "tokens: found nothing"),
        ({"tokens": {"admin": "a"}}, "tokens.client: found nothing"),
        ({"lease": "3 parsecs"}, "lease: found '3 parsecs'; expected a duration such as 90s"),
        ({"lease": True}, "lease: found True; expected a duration"),
        ({"lease": -1}, "lease: found -1"),
        ({"lease": float("nan")}, "lease: found nan"),
        ({"ttl": 10**400}, "ttl: found"),
        ({"drift": 0.21}, "drift: found 0.21; expected a number from 0 to 0.2"),
        ({"drift": "1%"}, "drift: found '1%'"),
        (
            {"borrowing": {"threshold": 0}},
            "borrowing.threshold: found 0; expected a number above 0",
        ),
        ({"borrowing": {"threshold": 1.01}}, "borrowing.threshold: found 1.01"),
        (
            {"notify": {"mail": {"to": ["ann"], "from": "pool@example.com"}}},
            "notify.mail.to.0: found text; expected an email address",
        ),
        (
            {"notify": {"webhook": {"url": "chat.example.com"}}},
            "notify.webhook.url: found text; expected a URL",
        ),
        ({"expiry_grace": "91d"}, "expiry_grace: found '91d'; expected a duration"),
        ({"leader_handback": 1}, "leader_handback: found 1; expected true or false"),
        ({"log": {"format": "xml"}}, "log.format: found 'xml'; expected one of 'json', 'text'"),
        ({"vendor_keys": "vendor.pub"}, "vendor_keys: found 'vendor.pub'; expected a list"),
        ({"peer_tls": {**PEER_TLS, "crl": "x"}}, "peer_tls.crl: found an unknown key; expected"),
        ({"leese": "3s"}, "leese: found an unknown key; expected `lease`?"),
        ({"zzz": 1}, "zzz: found an unknown key; expected only pool, server"),
        ({5: 1}, "5: found"),
    ],
)
def test_one_error_gives_one_problem_with_its_path(changes, expected):
    text = yaml.safe_dump(document(**{k: v for k, v in changes.items() if isinstance(k, str)}))
    text += "".join(f"{key}: {value}\n" for key, value in changes.items() if key == 5)
    with pytest.raises(SettingsError) as caught:
        parse_settings(text, source="alpha.yaml", directory=FOLDER, environ={})
    (problem,) = caught.value.problems
    assert expected in problem


def api(url: str) -> dict[str, str]:
    return {"name": "beta", "api": url, "peer": "127.0.0.1:7801"}


@pytest.mark.parametrize(
    "url",
    [
        "",
        "127.0.0.1",
        "127.0.0.1:",
        "ftp://127.0.0.1:7701",
        "http://",
        "http://:7701",
        "http://127.0.0.1:0",
        "http://127.0.0.1:99999",
        "http://127.0.0.1:7701/api",
        "http://127.0.0.1:7701?x",
        "http://me:secret@127.0.0.1:7701",
        "http://0.0.0.0:7701",
        "http://127.0.0.1 :7701",
        5,
    ],
)
def test_invalid_server_url_is_refused(url):
    (problem,) = problems(servers=[*servers("alpha"), api(url)])
    assert problem.startswith("servers.1.api: found ")


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"ttl": "11.9s"}, "ttl: found 11.9 seconds; expected at least 4 * lease = 12 seconds"),
        (
            {"server": "delta"},
            "server: found 'delta'; expected one of `servers`: alpha, beta, gamma",
        ),
        ({"servers": servers("alpha", "beta", "beta")}, "servers.2.name: found 'beta'"),
        (
            {
                "servers": [
                    *servers("alpha", "gamma"),
                    {**api("http://127.0.0.1:7700/"), "peer": "x:2"},
                ]
            },
            "servers.2.api: found 'http://127.0.0.1:7700'; "
            "expected a value different from servers.0.api, or the same URL for all servers",
        ),
        (
            {"servers": [*servers("alpha"), api("https://gateway/licenses")]},
            "servers.1.api: found text; expected a URL with scheme, host and port, such as "
            "http://alpha:7700, and nothing after the port: a URL with a path belongs in "
            "`public_url`",
        ),
        ({"public_url": "https://gateway/web"}, "public_url: found text; expected a path other"),
        ({"public_url": "https://gateway/a/v1"}, "public_url: found text; expected a URL such as"),
        ({"public_url": "https://gateway/a?b"}, "public_url: found text; expected a URL such as"),
        ({"public_url": "http://0.0.0.0"}, "public_url: found 'http://0.0.0.0'; expected a URL"),
        (
            {"servers": [*servers("alpha"), {**api("http://x:1"), "peer": "127.0.0.1:7800"}]},
            "servers.1.peer: found '127.0.0.1:7800'; "
            "expected a value different from servers.0.peer",
        ),
        (
            {"servers": [*servers("alpha"), {**api("http://x:1"), "peer": "127.0.0.1:7700"}]},
            "servers.1.peer: found '127.0.0.1:7700'; expected a value different from servers.0.api",
        ),
        ({"api": {"listen": "0.0.0.0:7700"}}, "tokens: found none; expected {admin: FILE"),
        ({"api": {"listen": "license1:7700"}}, "tokens: found none; expected {admin: FILE"),
        (
            {"tokens": {"admin": "a", "client": "a"}},
            "tokens.client: found the same file as tokens.admin",
        ),
        ({"peer_listen": "0.0.0.0:7800"}, "peer_tls: found nothing; expected {ca: FILE"),
        ({"peer_listen": "127.0.0.1:7700"}, "peer_listen: found port 7700; expected different"),
        (
            {"api": {"listen": "127.0.0.1:7700", "tls": {"cert": "c", "key": "k"}}},
            "servers.0.api: found http://127.0.0.1:7700; expected https://",
        ),
    ],
)
def test_contradictions_are_refused(changes, expected):
    (problem,) = problems(**changes)
    assert expected in problem


def test_the_boundaries_themselves_are_accepted():
    assert settings(ttl="12s").ttl_s == 12
    assert settings(lease="300ms", ttl="1200ms").ttl_s == 1.2
    assert settings(drift=0.2, borrowing={"threshold": 1.0}).drift == 0.2
    assert len(settings(servers=servers("alpha", *"bcdefghi")).servers) == 9
    assert settings(servers=servers("alpha")).servers[0].name == "alpha"
    assert settings(api={"listen": "localhost:7700"}).tokens is None
    assert settings(api={"listen": "0.0.0.0:7700"}, tokens=TOKENS).api.listen.host == "0.0.0.0"
    assert settings(peer_listen="0.0.0.0:7800", peer_tls=PEER_TLS).peer_address == ("0.0.0.0", 7800)


def test_all_errors_and_contradictions_are_reported_together():
    found = problems(
        pool="../acme",
        tokens=...,
        ttl="5s",
        leese="1s",
        borrowing={"threshold": 2, "x": 1},
        log={"level": "loud"},
    )
    paths = [problem.partition(":")[0] for problem in found]
    assert sorted(paths) == [
        "borrowing.threshold",
        "borrowing.x",
        "leese",
        "log.level",
        "pool",
        "tokens",
        "ttl",
    ]


def test_invalid_value_is_not_also_reported_as_a_contradiction():
    (problem,) = problems(lease="long", ttl="5s")
    assert problem.startswith("lease: ")


def test_a_token_written_into_the_file_is_not_shown():
    (problem,) = problems(tokens="tMx0cUAfVrkZ")
    assert problem.startswith("tokens: found text; expected")
    assert "tMx0cUAfVrkZ" not in problem


def test_the_environment_overrides_scalars():
    found = settings(
        {
            "LICRAFT_LEASE": "1s",
            "LICRAFT_TTL": "4",
            "LICRAFT_API_LISTEN": "127.0.0.1:9000",
            "LICRAFT_BORROWING_THRESHOLD": "0.5",
            "LICRAFT_LEADER_HANDBACK": "false",
            "LICRAFT_EXPIRY_GRACE": "12h",
            "LICRAFT_LOG_LEVEL": "debug",
            "LICRAFT_DATA_DIR": "/srv/x",
            "LICRAFT_LICENSE_FILE": "y.lic",
            "LICRAFT_SERVER_NAME": "beta",
            "LICRAFT_POOL": "2026",
            "LICRAFT_TOKENS_ADMIN": "a",
            "LICRAFT_TOKENS_CLIENT": "c",
            "LICRAFT_DRIFT": "",
            # Of the command line, and of container platforms: not for us.
            "LICRAFT_SERVERS": "http://x",
            "LICRAFT_TOKEN": "secret",
            "LICRAFT_PORT_7700_TCP": "tcp://10.0.0.1:7700",
        },
        tokens=...,
    )
    assert (found.lease_s, found.ttl_s, found.borrowing.threshold, found.drift) == (1, 4, 0.5, 0.01)
    assert (found.api.listen.port, found.server, found.pool) == (9000, "beta", "2026")
    assert (found.leader_handback, found.log.level) == (False, "debug")
    assert found.expiry_grace_s == 43_200
    assert (found.data_dir, found.license_file) == (Path("/srv/x"), FOLDER / "y.lic")
    assert found.tokens.model_dump() == {"admin": FOLDER / "a", "client": FOLDER / "c"}
    assert settings({"LICRAFT_TOKENS": "none"}, tokens=...).tokens is None


def test_the_server_has_a_variable_that_is_not_mistaken_for_the_list_of_servers():
    assert settings({"LICRAFT_SERVER_NAME": "beta", "LICRAFT_SERVER": "gamma"}).server == "beta"


def test_invalid_override_is_reported_with_its_variable():
    assert problems({"LICRAFT_DRIFT": "much"}) == [
        "drift (LICRAFT_DRIFT): found 'much'; expected a number from 0 to 0.2"
    ]


def test_files_that_cannot_be_read_are_refused(tmp_path):
    path = tmp_path / "alpha.yaml"
    with pytest.raises(SettingsError, match="cannot be read: No such file"):
        load_settings(path, {})
    for content, message in [
        (b"pool: \xe9", "line 1: not UTF-8"),
        (b"#" * 300_000, "larger than"),
        (b"", "expected keys"),
        (b"- pool\n", "expected keys"),
        (b"pool: acme\nserver: [\n", "not readable YAML: line"),
        (b"pool: acme\npool: acme\n", "line 2: the key `pool` is written twice"),
    ]:
        path.write_bytes(content)
        with pytest.raises(SettingsError, match=message):
            load_settings(path, {})


def test_paths_are_relative_to_the_file_and_absolute_in_the_settings(tmp_path, monkeypatch):
    (tmp_path / "alpha.yaml").write_text(yaml.safe_dump(document()))
    monkeypatch.chdir(tmp_path)
    assert load_settings(Path("alpha.yaml"), {}).data_dir == tmp_path / "data/alpha"


def test_home_directory_is_expanded_as_in_a_shell(monkeypatch):
    monkeypatch.setenv("HOME", "/home/ann")
    assert settings(data_dir="~/licraft").data_dir == Path("/home/ann/licraft")
    assert settings({"LICRAFT_DATA_DIR": "~"}).data_dir == Path("/home/ann")
    assert settings(data_dir="~licraft").data_dir == FOLDER / "~licraft"


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        *(("$HOME/licraft", "a literal path"), ("${STATE}/licraft", "a literal path")),
        *(("$(pwd)/data", "a literal path"), ("%APPDATA%/licraft", "a literal path")),
        *(("C:\\licraft\\data", "a Unix path"), ("C:/licraft", "a Unix path")),
        *(("data\\alpha", "a Unix path"), ("file:///var/lib", "a Unix path")),
        ("da\u200bta", "a path without invisible characters"),
    ],
)
def test_path_that_would_create_an_oddly_named_directory_is_refused(written, expected):
    for found in (
        problems(data_dir=written),
        problems({"LICRAFT_DATA_DIR": written}),
        problems(license_file=written),
    ):
        assert len(found) == 1
        assert f"; expected {expected}" in found[0]


@pytest.mark.parametrize("written", ["~/data", "$HOME/data", "C:\\data"])
def test_existing_data_in_an_oddly_named_directory_stays_in_use(tmp_path, written):
    (tmp_path / written).mkdir(parents=True)
    text = yaml.safe_dump(document(data_dir=written))
    found = parse_settings(text, source="alpha.yaml", directory=tmp_path, environ={})
    assert found.data_dir == tmp_path / written


def test_a_host_and_a_port_are_a_url():
    entry = {"name": "alpha", "api": "alpha:7700", "peer": "alpha:7800"}
    assert (
        settings(servers=[entry], peer_listen="127.0.0.1:7800").own_server_entry.api
        == "http://alpha:7700"
    )


def warnings(found):
    return [alert.text for alert in find_likely_mistakes(found)]


def test_a_grace_of_seconds_is_warned_of():
    [line] = warnings(settings(expiry_grace=14))
    assert "`expiry_grace` is 14s" in line
    assert [*warnings(settings(expiry_grace="14d")), *warnings(settings(expiry_grace=0))] == []


def test_a_mail_user_without_a_password_is_warned_of():
    mail = {"to": ["ann@example.com"], "from": "pool@example.com", "user": "pool"}
    [line] = warnings(settings(notify={"mail": mail}))
    assert "`notify.mail.user` is ignored" in line
    assert warnings(settings(notify={"mail": {**mail, "password_file": "mail.key"}})) == []


def test_decimal_comma_is_reported():
    found = problems(borrowing={"threshold": "0,8"})
    assert found == ["borrowing.threshold: found '0,8'; expected a decimal point: 0.8"]
    text = yaml.safe_dump(document()) + "borrowing: {threshold: 0,8}\n"
    with pytest.raises(SettingsError) as caught:
        parse_settings(text, source="alpha.yaml", directory=FOLDER, environ={})
    assert "write numbers with a decimal point, as in 0.8" in str(caught.value)


def test_a_url_without_a_port_is_warned_of_unless_the_server_listens_there():
    def told(listen: str, api: str) -> list[str]:
        entries = [{"name": "alpha", "api": api, "peer": "127.0.0.1:7800"}]
        return list(warnings(settings(api={"listen": listen}, servers=entries)))

    (warning,) = told("127.0.0.1:7700", "http://127.0.0.1")
    assert "set `api: http://127.0.0.1:7700`" in warning
    assert told("127.0.0.1:80", "http://127.0.0.1") == []
    assert told("127.0.0.1:7700", "http://127.0.0.1:7700") == []
    # Only a proxy can answer there.
    assert told("127.0.0.1:7700", "https://licenses.example.com") == []


plain = st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=8)
anything = st.recursive(
    plain,
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from(["name", "api", "cert", "level", "x"]), inner, max_size=3)
    ),
    max_leaves=6,
)


@given(
    st.sampled_from([*document(), "peer_tls", "lease", "ttl", "log", "vendor_keys", "x"]), anything
)
def test_any_value_gives_settings_or_problems(key, value):
    text = yaml.safe_dump(document(**{key: value}))
    found = []
    try:
        parse_settings(text, source="alpha.yaml", directory=FOLDER, environ={})
    except SettingsError as fault:
        found = fault.problems or ["a SettingsError without a problem"]
    assert all("; expected " in problem or "YAML" in problem for problem in found)
