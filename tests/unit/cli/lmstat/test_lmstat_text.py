"""`lmstat` output matches, to the space, the samples that third-party parsers were tested on."""

from datetime import date, datetime
from itertools import chain
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.external.lmstat_readers import by_lines, by_paragraphs, by_sums, by_words, check

from licraft.cli.flexnet import formatting
from licraft.cli.flexnet.output import report_flexnet_error
from licraft.cli.flexnet.report import (
    REFUSED,
    FeatureSection,
    FlexnetHolder,
    FlexnetQueuedRequest,
    FlexnetReservation,
    FlexnetServer,
    LicenseLine,
    LicenseServerSystem,
    UnknownFeatureSection,
    format_banner,
    format_feature_usage,
    format_license_table,
    format_lmcksum,
    format_lmdiag,
    format_report_header,
    join_pool_sections,
)
from licraft.errors import PoolUnavailable

SAMPLES = Path(__file__).parent / "lmstat_samples"
FRIDAY = datetime(2026, 12, 18, 9, 30)
ALPHA, BETA, GAMMA = (
    FlexnetServer("alpha", 7700, True),
    FlexnetServer("beta", 7700),
    FlexnetServer("gamma", 7700),
)
END, SUMMER = date(2027, 12, 31), date(2027, 6, 30)
PERMANENT = "permanent(no expiration date)"


def sample(name: str) -> str:
    return (SAMPLES / f"{name}.txt").read_text()


def text(*parts) -> str:
    return "".join(f"{line}\n" for line in chain(*parts))


def system(*servers: FlexnetServer, vendor: str = "acmecad") -> LicenseServerSystem:
    return LicenseServerSystem(list(servers), "1.2.0", "/etc/licraft/acme.lic", [vendor])


def report(
    servers: LicenseServerSystem,
    *features: FeatureSection | UnknownFeatureSection,
    now: datetime = FRIDAY,
) -> str:
    return text(
        format_report_header(now),
        servers.format_server_lines(),
        servers.format_vendor_lines(),
        format_feature_usage(features),
    )


def cad(*uses) -> FeatureSection:
    return FeatureSection("cad", "2026.1", "acmecad", END, 100, [*uses])


def at(day: int, hour: int, minute: int) -> datetime:
    return datetime(2026, 12, day, hour, minute)


def test_an_idle_server():
    assert report(system(ALPHA), cad()) == sample("a-idle")


def test_a_busy_pool():
    solver = FeatureSection("solver", "3.0", "acmecad", None, 1)
    solver.uses.append(FlexnetHolder("erin", "ws15", BETA, 105, at(18, 0, 5)))
    solver.uses.append(FlexnetQueuedRequest("frank", "ws16", BETA, 106))
    users = cad(
        FlexnetHolder("ann", "ws12", ALPHA, 101, at(18, 9, 2)),
        FlexnetHolder("bob", "node7.example.com", BETA, 102, at(18, 8, 15), 3, "/dev/tty"),
        FlexnetHolder("carol", "lap3", GAMMA, 103, at(15, 18, 40), linger=(345600, 604800)),
        FlexnetHolder("dave", "ws14", ALPHA, 104, at(17, 23, 59), 2),
        FlexnetReservation(2, "GROUP", "design", ALPHA),
    )
    viewer = FeatureSection("viewer", "1.0", "acmecad", None, 25)
    assert report(system(ALPHA, BETA, GAMMA), users, solver, viewer) == sample("a-busy")


def test_a_server_that_is_down():
    down, leader = FlexnetServer("alpha", 7700, error=REFUSED), FlexnetServer("beta", 7700, True)
    users = cad(FlexnetHolder("ann", "ws12", leader, 101, at(18, 9, 2)))
    assert report(system(down, leader, GAMMA), users) == sample("a-member-down")


def test_odd_names():
    one, two, three = (FlexnetServer(f"lic-{n}.example.org", 7700, n == 1) for n in (1, 2, 3))
    users = FeatureSection("cad-pro_2", "2026.1", formatting.format_vendor("acme tools"), END, 10)
    users.uses.extend(
        [
            FlexnetHolder(
                formatting.format_user("Jørgen Møller"),
                "DESKTOP-01",
                one,
                2147483647,
                at(31, 23, 59),
            ),
            FlexnetHolder(
                "svc.render",
                formatting.format_host("10.0.0.7"),
                two,
                8,
                at(31, 0, 5),
                1,
                "/dev/tty",
            ),
            FlexnetHolder(
                formatting.format_user("o brien\tx\n"),
                formatting.format_host("ws_9"),
                three,
                9,
                datetime(2027, 1, 1, 0, 5),
            ),
        ]
    )
    shown = report(
        system(one, two, three, vendor=users.vendor), users, now=datetime(2027, 1, 1, 0, 5)
    )
    assert shown == sample("a-odd-names")


def test_an_unknown_feature():
    shown = report(system(ALPHA, BETA, GAMMA), UnknownFeatureSection("nosuch"))
    assert shown == sample("f-unknown")


def test_no_server():
    line, status = report_flexnet_error(PoolUnavailable("no answer", "unreachable"))
    assert text(format_report_header(FRIDAY), [line]) == sample("a-unreachable")
    assert status == 241


def test_several_pools():
    sections = [
        [*system(one).format_server_lines(), *format_feature_usage([cad()])]
        for one in (ALPHA, BETA)
    ]
    first, second = text(join_pool_sections(sections)).split(f"\n\n\n\n{'-' * 76}\n")
    assert first.startswith("License server status: 7700@alpha\n")
    assert second.startswith("License server status: 7700@beta\n")


def test_the_licenses():
    licenses = [
        LicenseLine("cad", "2026.1", 100, "acmecad", END),
        LicenseLine("cad", "2026.1", 20, "acmecad", SUMMER),
        LicenseLine("solver", "3.0", 1, "acmecad", None),
    ]
    viewer = LicenseLine("viewer", "1.0", 25, "acmecad", date(2028, 1, 1))
    assert text(format_report_header(FRIDAY), format_license_table([*licenses, viewer])) == sample(
        "i"
    )
    assert text(format_lmcksum([ALPHA], licenses)) == sample("lmcksum")


def test_a_diagnosis():
    shown = text([format_banner("lmdiag")], format_lmdiag(cad(), ALPHA, date(2026, 1, 1)))
    assert shown == sample("lmdiag")
    assert "This license cannot be checked out" in text(
        format_lmdiag(cad(), ALPHA, None, "none free")
    )


@pytest.mark.parametrize("name", ["a-idle", "a-busy", "a-member-down", "a-odd-names"])
def test_the_readers_of_these_tests_read_the_samples(name):
    assert check(sample(name)).vendors


def test_lmstat_parsers_extract_the_expected_values():
    read = by_lines(sample("a-busy"))
    assert by_words(sample("a-busy")) == {"cad": (100, 9), "solver": (1, 1), "viewer": (25, 0)}
    assert by_sums(sample("a-busy"))["cad"] == (9, 9)
    assert read.holders["cad"][1] == ("bob", "node7.example.com", "/dev/tty", "beta", 102, 3)
    assert (read.masters, read.reserved) == (["alpha"], {"cad": 2})
    assert by_lines(sample("a-member-down")).servers["alpha"] == "silent"
    assert (
        "acmecad: UP v1.2.0"
        in by_paragraphs(sample("a-idle"))["Vendor daemon status (on alpha):"][0]
    )


# Whatever people call themselves, their machines and their products, no line changes its kind.

ANYTHING = st.text(max_size=128)
PRINTABLE = ANYTHING.filter(lambda text: text.isprintable() and text.strip() == text != "")


@given(
    users=st.lists(st.tuples(ANYTHING, ANYTHING, st.integers(1, 10**6)), max_size=5), ids=st.data()
)
def test_any_names_of_users_and_machines_are_read(users, ids):
    holders = [
        FlexnetHolder(
            formatting.format_user(user),
            formatting.format_host(host),
            ALPHA,
            number,
            at(18, 9, 2),
            count,
        )
        for number, (user, host, count) in enumerate(users, start=1)
    ]
    read = check(report(system(ALPHA), cad(*holders)))
    found = [(handle, count) for *_, handle, count in read.holders.get("cad", [])]
    assert found == [(holder.handle, holder.count) for holder in holders]


@given(
    hosts=st.lists(ANYTHING, min_size=1, max_size=9),
    vendor=PRINTABLE,
    version=st.none() | PRINTABLE,
)
def test_any_names_of_servers_vendors_and_versions_are_read(hosts, vendor, version):
    configured = [f"server_{number}" for number in range(len(hosts))]
    servers = [
        FlexnetServer(name, 7700, number == 0)
        for number, name in enumerate(formatting.choose_server_names(hosts, configured))
    ]
    feature = FeatureSection(
        "cad", formatting.format_version(version), formatting.format_vendor(vendor), None, 1
    )
    feature.uses.append(FlexnetHolder("ann", "ws12", servers[-1], 1, at(18, 9, 2)))
    read = check(report(system(*servers, vendor=feature.vendor), feature))
    assert [*read.servers.values()] == ["up"] * len(hosts)
    assert read.vendors == [feature.vendor]
    assert read.holders["cad"][0][3] == servers[-1].name


@pytest.mark.parametrize(
    ("given", "shown"),
    [("1.2.0.dev3+g1", "1.2.0"), ("2026", "2026.0"), (None, "1.0"), ("R2024b", "2024.0")],
)
def test_versions_are_numbers_with_a_dot(given, shown):
    assert formatting.format_version(given) == shown


@pytest.mark.parametrize(
    ("hosts", "shown"),
    [
        (["lic-1.a.org", "lic-2.a.org"], ["lic-1.a.org", "lic-2.a.org"]),
        (["lic.a.org", "lic.b.org"], ["one", "two"]),
        (["10.0.0.1", "10.0.0.2"], ["one", "two"]),
        (["fd00::1", "fd00::2"], ["one", "two"]),
    ],
)
def test_servers_have_the_names_of_their_machines_if_readers_can_tell_them_apart(hosts, shown):
    assert formatting.choose_server_names(hosts, ["one", "two"]) == shown


@given(ANYTHING)
def test_handles_are_positive_numbers_of_31_bits(id):
    first, second = formatting.derive_handles(id)
    assert 1 <= first < 2**30 <= second <= 2**31 - 1
    assert formatting.derive_handles(id) == (first, second)
