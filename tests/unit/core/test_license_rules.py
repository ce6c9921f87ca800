"""Installing a license file, and how the seats follow what it grants on the pool's current date."""

from dataclasses import replace
from datetime import timedelta

import pytest
from support.state.pools import (
    ALPHA,
    BETA,
    CAD,
    CAM,
    GAMMA,
    TODAY,
    Pool,
    code,
    license_file,
    licensed,
)

from licraft.core.codec import decode_entry, encode_entry
from licraft.core.command_outcomes import CommandEffect, CommandOutcome, DenialCode
from licraft.core.licenses.license import (
    CodeStatus,
    LicenseCode,
    LicenseFile,
    pack_license,
    unpack_license,
)
from licraft.core.log.commands import (
    ClaimQuota,
    InstallLicense,
    InstallPolicy,
    LogEntry,
    RecountClaims,
    Release,
    ReportLicenseConflict,
    ServerUp,
)
from licraft.core.log.events import AllocationsChanged, BorrowEnded, LicenseChanged
from licraft.core.pool.policy import PolicyFile
from licraft.core.seats.borrow_types import LendLevel

DAY = timedelta(days=1)
FILE = license_file(7, code(30))


# The file


@pytest.mark.parametrize(
    ("offered", "outcome"),
    [
        (license_file(8, code(60)), CommandOutcome(CommandEffect.DONE, 8)),
        (license_file(99, code(60), pool="acme"), CommandOutcome(CommandEffect.DONE, 99)),
        (FILE, CommandOutcome(CommandEffect.DONE, 7)),  # the same again: nothing to do
        (
            license_file(6, code(60)),
            CommandOutcome(CommandEffect.REFUSED, 7, DenialCode.STALE_SEQUENCE),
        ),
        (
            license_file(-8, code(60)),
            CommandOutcome(CommandEffect.REFUSED, 7, DenialCode.STALE_SEQUENCE),
        ),
        (
            LicenseFile(None, 7, "other content", ()),
            CommandOutcome(CommandEffect.REFUSED, 7, DenialCode.STALE_SEQUENCE),
        ),
        (
            license_file(8, pool="other"),
            CommandOutcome(CommandEffect.REFUSED, 7, DenialCode.INVALID_LICENSE),
        ),
    ],
)
def test_the_greater_sequence_number_wins(offered, outcome):
    pool = Pool()
    pool.now(InstallLicense(FILE))
    applied = pool.now(InstallLicense(offered))
    assert applied.outcomes == (outcome,)
    taken = outcome.effect is CommandEffect.DONE and offered is not FILE
    assert pool.state.license is (offered if taken else FILE)
    assert (LicenseChanged(offered.sequence) in applied.events) is taken
    assert sum(pool.seats().values()) == (60 if taken else 30)


def test_a_file_that_differs_in_its_comments_only_is_the_same():
    pool = licensed(9)
    same = replace(pool.state.license, text="file 1 with a comment")
    assert pool.now(InstallLicense(same)).outcomes[0].effect is CommandEffect.DONE
    assert pool.state.license.text == "file 1"
    other = replace(same, codes=(replace(same.codes[0], threshold=0.5),))
    assert pool.now(InstallLicense(other)).outcomes[0].code == DenialCode.STALE_SEQUENCE


def test_a_file_based_on_another_version_than_the_installed_one_is_not_installed():
    pool = licensed(9)
    made = license_file(2, code(9), code(3, id="more"))
    assert pool.now(InstallLicense(made, 0)).outcomes == (CommandOutcome(CommandEffect.NONE, 1),)
    assert pool.now(InstallLicense(made, 1)).outcomes == (CommandOutcome(CommandEffect.DONE, 2),)
    assert pool.now(InstallLicense(made, 1)).outcomes == (CommandOutcome(CommandEffect.NONE, 2),)
    assert sum(pool.seats().values()) == 12


def real(*codes: LicenseCode) -> tuple[LicenseCode, ...]:
    """Codes whose text looks like that of a code."""
    return tuple(replace(c, code=f"LIC1.{c.id}.c2ln") for c in codes)


def test_a_code_is_stored_once_in_the_log_and_is_complete_when_applied():
    codes = real(code(9, id="a"), code(5, id="b"))
    file = replace(license_file(1, *codes), text="codes:\n- LIC1.a.c2ln\n- LIC1.b.c2ln # mine\n")
    short = pack_license(file)
    assert [c.code for c in short.codes] == ["", ""]
    assert unpack_license(short) == file
    assert pack_license(short) == short
    entry = LogEntry("", 0, 0, (InstallLicense(short),))
    assert encode_entry(entry, 1).count(b"c2ln") == 2
    pool = Pool()
    pool.apply(decode_entry(encode_entry(entry, 1)))
    assert pool.state.license == file


@pytest.mark.parametrize(
    "text", ["- LIC1.a.c2ln", "- LIC1.b.c2ln\n- LIC1.a.c2ln", "- LIC1.a.c2l\n n"]
)
def test_a_file_whose_text_has_other_codes_is_logged_as_it_is(text):
    file = replace(license_file(1, *real(code(9, id="a"), code(5, id="b"))), text=text)
    assert pack_license(file) is file
    assert unpack_license(file) is file


def test_a_conflict_stays_until_its_server_or_a_newer_file_settles_it():
    pool = licensed(9)
    pool.now(ReportLicenseConflict(BETA, 1, "b" * 64))
    pool.now(ReportLicenseConflict(ALPHA, 1, "a" * 64))
    assert pool.state.license_conflicts == {ALPHA: "a" * 64, BETA: "b" * 64}
    pool.down(BETA)
    pool.now(ReportLicenseConflict(ALPHA, 0, ""))
    assert pool.state.license_conflicts == {BETA: "b" * 64}
    pool.install(code(9), code(3, id="more"))
    assert pool.state.license_conflicts == {}


def test_a_file_that_does_not_contradict_the_pools_is_no_conflict():
    pool = licensed(9)
    for command in (
        ReportLicenseConflict("nobody", 1, "a" * 64),
        ReportLicenseConflict(ALPHA, 2, "a" * 64),
        ReportLicenseConflict(ALPHA, 0, "a" * 64),
        ReportLicenseConflict(ALPHA, 1, pool.state.license.sha256),
    ):
        assert pool.now(command).outcomes[0].effect is CommandEffect.NONE
    assert pool.state.license_conflicts == {}


# More seats


@pytest.mark.parametrize(
    ("distribution", "seats"),
    [
        ("", {ALPHA: 34, BETA: 33, GAMMA: 33}),
        ("gamma:40^alpha:30^nobody:9", {ALPHA: 30, GAMMA: 40, "free": 30}),
    ],
)
def test_a_first_license_is_allocated_evenly_or_by_its_distribution(distribution, seats):
    assert licensed(100, distribution).seats() == seats


def test_additional_seats_are_allocated_evenly():
    pool = licensed(30)
    pool.give(ALPHA, 10, "")
    pool.install(code(36))
    assert pool.seats() == {"free": 10, ALPHA: 2, BETA: 12, GAMMA: 12}


def test_additional_seats_fill_servers_up_to_the_distribution():
    pool = licensed(10, "alpha:5^beta:5")
    pool.install(code(20, "alpha:8^beta:4^gamma:2"))
    assert pool.seats() == {"free": 5, ALPHA: 8, BETA: 5, GAMMA: 2}


def test_additional_seats_serve_a_borrow_that_waits():
    pool = licensed(10, "alpha:5^beta:5")
    pool.borrow(BETA, 4)
    events = pool.now(InstallLicense(license_file(2, code(16, "alpha:5^beta:5")))).events
    assert AllocationsChanged(CAD) in events
    assert BorrowEnded(CAD, BETA, "beta-1", False) in events
    assert pool.seats() == {"free": 2, ALPHA: 5, BETA: 9}


def test_features_have_seats_of_their_own():
    pool = Pool()
    pool.install(code(10, "alpha:10"), code(5, "beta:5", CAM))
    pool.install(code(10, "alpha:10"), code(7, "beta:5", CAM))
    assert pool.seats(CAD) == {ALPHA: 10}
    assert pool.seats(CAM) == {BETA: 5, "free": 2}


# Fewer seats


def test_free_and_reclaimed_seats_retire_at_once_and_the_others_as_they_come_back():
    pool = licensed(30, "alpha:10^beta:10^gamma:6")
    pool.down(GAMMA)
    pool.reclaim(GAMMA)
    pool.install(code(12, "alpha:10^beta:10^gamma:6"))
    assert pool.seats() == {ALPHA: 10, BETA: 10}
    assert (pool.feature().deployed, pool.feature().excess_seats) == (20, 8)
    for server, gives, over in [(ALPHA, 3, 5), (BETA, 0, 5), (BETA, 4, 1), (ALPHA, 3, 0)]:
        assert pool.give(server, gives, "").count == gives
        assert pool.feature().excess_seats == over
        assert pool.feature().desired_seats_in_service == 12
    assert pool.seats() == {"free": 2, ALPHA: 4, BETA: 6}


def test_simultaneous_releases_retire_no_more_than_the_excess_seats():
    pool = licensed(30, "alpha:10^beta:10^gamma:10")
    pool.install(code(18, "alpha:10^beta:4^gamma:4"))
    assert pool.feature().excess_seats == 12
    gave = [
        pool.ask(
            server, Release(CAD, server, 10, "", "", LendLevel.OFFERED, False, due=True)
        ).outcomes
        for server in (BETA, GAMMA, ALPHA)
    ]
    assert [outcome.count for (outcome,) in gave] == [10, 2, 0]
    assert pool.seats() == {ALPHA: 10, GAMMA: 8}
    assert pool.feature().excess_seats == 0


def test_seats_of_a_server_that_is_down_retire_when_it_is_reclaimed():
    pool = licensed(30)
    pool.down(ALPHA)
    pool.install(code(15))
    assert (pool.feature().excess_seats, pool.feature().deployed) == (15, 30)
    pool.reclaim(ALPHA)
    assert (pool.feature().excess_seats, pool.feature().deployed) == (5, 20)
    assert pool.seats() == {BETA: 10, GAMMA: 10}


def test_no_seat_is_lent_while_there_are_too_many():
    pool = licensed(30)
    pool.borrow(BETA, 4)
    pool.install(code(29))
    assert pool.give(ALPHA, 4, BETA).count == 0
    assert pool.borrow(GAMMA, 4).code == DenialCode.NOT_LICENSED
    assert pool.seats() == {ALPHA: 10, BETA: 10, GAMMA: 10}


def test_seats_that_have_not_retired_yet_count_for_a_larger_license():
    pool = licensed(30)
    pool.install(code(12))
    pool.give(ALPHA, 10, "")
    assert pool.feature().excess_seats == 8
    pool.install(code(20))
    assert (pool.feature().excess_seats, pool.feature().deployed) == (0, 20)
    pool.install(code(23))
    assert pool.seats() == {ALPHA: 1, BETA: 11, GAMMA: 11}


@pytest.mark.parametrize(
    ("gone", "status"),
    [
        (code(30, trusted=False), CodeStatus.BAD_SIGNATURE),
        (code(30, pool="other"), CodeStatus.OTHER_POOL),
        (code(30, starts=TODAY + DAY), CodeStatus.NOT_STARTED),
        (code(30, expires=TODAY - DAY), CodeStatus.EXPIRED),
        (code(30, feature=CAM), CodeStatus.REMOVED),
    ],
)
def test_a_feature_without_a_valid_code_reports_the_reason_and_lends_nothing(gone, status):
    pool = licensed(30)
    assert pool.install(gone).effect is CommandEffect.DONE
    assert pool.feature().status is status
    assert (pool.feature().desired_seats_in_service, pool.feature().excess_seats) == (0, 30)
    assert pool.borrow(BETA, 1).code == DenialCode.NOT_LICENSED
    for server in (ALPHA, BETA, GAMMA):
        pool.give(server, 10, "")
    assert pool.seats() == {}


def test_a_feature_leaves_the_table_after_its_last_seat_and_may_come_back():
    pool = licensed(30, "alpha:10")
    pool.borrow(BETA, 25)
    events = pool.now(InstallLicense(license_file(2, code(5, feature=CAM)))).events
    assert BorrowEnded(CAD, BETA, "beta-1", False) in events
    assert pool.feature().excess_seats == 30
    for server in (ALPHA, BETA):
        pool.give(server, 30, "")
    pool.install(code(6, feature=CAM))
    assert list(pool.state.table.features) == [CAM]
    pool.install(code(9))
    assert pool.seats() == {ALPHA: 3, BETA: 3, GAMMA: 3}
    assert pool.feature().status is CodeStatus.VALID


def test_threshold_version_and_dates_are_those_of_the_codes():
    pool = licensed(30)
    pool.install(code(30, threshold=0.5, expires=TODAY + DAY, version="3"))
    feature = pool.feature()
    assert (feature.threshold, feature.expires, feature.version) == (0.5, TODAY + DAY, "3")


# Versions and overdraft


def test_versions_add_up_once_all_servers_are_upgraded():
    """A client that holds a seat at that time may need the newest version that was valid before."""
    pool = Pool((ALPHA, BETA))
    pool.renew(ALPHA)
    pool.install(code(3, version="2025", replaces=""), code(2, version="2026", replaces=""))
    assert (pool.feature().entitled, pool.feature().versions) == (2, ())
    for name in (ALPHA, BETA):
        pool.now(ServerUp(name, 2, 0.8, "upgraded", 2))
    seats, rights = pool.feature(), pool.state.quotas
    assert (seats.entitled, seats.versions) == (5, (("2025", 3), ("2026", 2)))
    assert (seats.recount_version, rights.recount_index) == ("2026", pool.state.index)
    assert ask_for(pool, "new", "2026") is CommandEffect.NONE
    pool.ask(
        ALPHA, RecountClaims(ALPHA, rights.recount_index, (("old", CAD, 1, ()),), complete=True)
    )
    assert ask_for(pool, "new", "2026") is CommandEffect.NONE
    pool.ask(BETA, RecountClaims(BETA, rights.recount_index, (), complete=True))
    assert [ask_for(pool, id, "2026") for id in ("new", "more")] == [
        CommandEffect.DONE,
        CommandEffect.REFUSED,
    ]
    assert pool.state.quotas.versions == {CAD: {"2026": 2}}


def ask_for(pool: Pool, id: str, version: str) -> CommandEffect:
    """Request a quota claim for a client of a given product version."""
    command = ClaimQuota(ALPHA, id, CAD, 1, pool.state.quotas.policy, (), (), (), version)
    (outcome,) = pool.ask(ALPHA, command).outcomes
    return outcome.effect


def test_an_overdraft_is_in_service_and_a_policy_lowers_it():
    pool = Pool(knows=2)
    pool.renew(ALPHA)
    pool.install(code(5, replaces="", overdraft=4))
    seats = pool.feature()
    assert (seats.entitled, seats.overdraft, seats.deployed, seats.excess_seats) == (5, 4, 9, 0)
    for number, (rules, most) in enumerate([((("C*", 1), ("cad", 3)), 1), ((("cam", 0),), 4)], 1):
        pool.now(InstallPolicy(PolicyFile(number, "", rules)))
        assert (seats.entitled, seats.overdraft, seats.desired_seats_in_service) == (
            5,
            most,
            5 + most,
        )
        pool.give(ALPHA, 3, "", level=LendLevel.OFFERED)
        assert seats.deployed == 5 + most


@pytest.mark.parametrize(
    ("name", "fits"),
    [
        ("cad", True),
        ("CAD", True),
        ("ca", False),
        ("*", True),
        ("c*d", True),
        ("*a*", True),
        ("**d", True),
        ("ca*ad", False),
        ("c?d", False),
    ],
)
def test_a_pattern_names_features(name, fits):
    assert (PolicyFile(1, "", ((name, 0),)).overdraft_lookup(CAD) == 0) is fits
