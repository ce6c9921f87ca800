"""Runs the state machine of `license_machine` against the product."""

from license_codes import CODES, KEYS
from license_machine import LicenseMachine
from support.runner.profiles import examples

from licraft.licensing.license_file import file_numbers

TestLicense = LicenseMachine.TestCase
TestLicense.settings = examples(1, steps=30)


def test_a_second_vendors_files_that_differ_only_in_their_number_are_told_apart():
    ten = ((CODES[0], None),)
    theirs = ((next(code for code in CODES if code.signer == "stranger"), None),)
    machine = LicenseMachine()
    try:
        machine.form(knows=1, keys=tuple(KEYS))
        machine.install("alpha", sequence=-1, pool=None, rows=ten, settle=False)
        machine.all_is_settled()
        machine.put_on_disk("alpha", "given", sequence=-1, pool=None, rows=theirs)
        machine.install("alpha", sequence=1, pool=None, rows=ten, settle=True)
        machine.put_on_disk("alpha", "given", sequence=0, pool=None, rows=theirs)
        machine.all_is_settled()
        installed = machine.servers["alpha"].pool.state.license
        assert (installed.sequence, file_numbers(installed)) == (3, [2, 2])
    finally:
        machine.teardown()


def test_a_file_is_installed_while_the_server_finds_the_same_one_on_its_disk():
    ten = ((CODES[0], None),)
    machine = LicenseMachine()
    try:
        machine.form(knows=1, keys=("vendor",))
        machine.put_on_disk("alpha", "given", sequence=-1, pool=None, rows=ten)
        machine.install("alpha", sequence=-1, pool=None, rows=ten, settle=True)
        assert machine.servers["alpha"].call is None
        assert machine.servers["alpha"].pool.state.license.sequence == 1
    finally:
        machine.teardown()
