"""Mutants that the state machine of `license_machine` must kill."""

import pytest
from license_machine import LicenseMachine
from support.runner.mutants import Mutant, assert_killed_by_machine

from licraft.core.licenses import license as core_license
from licraft.core.licenses.license import LicenseFile
from licraft.core.log.commands import (
    InstallLicense,
)
from licraft.core.rules import licenses, pool_clock
from licraft.server.license import manager, merge

_advance = pool_clock.advance_pool_clock


def _follows_the_fastest_clock(state, events):
    """The pool clock follows the latest time that a server reports, instead of the median."""
    reported = [(server, server.wall_s) for server in state.servers.values() if server.is_active]
    latest_s = max((wall_s for _, wall_s in reported), default=0)
    for server, _ in reported:
        server.wall_s = latest_s
    _advance(state, events)
    for server, wall_s in reported:
        server.wall_s = wall_s


MUTANTS = [
    Mutant(
        "another file of the same number is taken for the same",
        {(LicenseFile, "says_the_same"): lambda self, other: True},
    ),
    Mutant(
        "a code is added to whatever file there is by then",
        {
            (manager, "InstallLicense"): lambda license, base=None, rollback_to=None: (
                InstallLicense(license, None, rollback_to)
            )
        },
    ),
    Mutant(
        "a file takes the place of all vendors' codes",
        {(manager, "merge_file"): lambda installed, file, keys, alone=False: file},
    ),
    Mutant(
        "all vendors' files are numbered together",
        {(merge, "file_numbers"): lambda file: [file.sequence] * len(file.codes)},
    ),
    Mutant(
        "a settled conflict is shown for ever",
        {(licenses, "_clear_license_conflicts"): lambda state: None},
    ),
    Mutant(
        "versions are compared as texts",
        {(core_license, "legacy_version_key"): lambda version: ((0, version),)},
    ),
    Mutant(
        "nobody is replaced by name",
        {(core_license, "_find_replaced_codes"): lambda codes, alone: set()},
    ),
    Mutant(
        "the pool's copy is not followed",
        {(manager, "write_with_backup"): lambda path, text: None},
    ),
    Mutant(
        "the pool believes the first clock",
        {(pool_clock, "advance_pool_clock"): _follows_the_fastest_clock},
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_machine(mutant, LicenseMachine)
