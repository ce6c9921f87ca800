"""What each command can lose, widen or expose, and what keeps it from doing so by accident.

A new command needs a row. If it can cause harm that its command line does not name, it must call
`require_confirmation` or fail. If it prints a secret, it must call `make_output_private`.
"""

import ast
from dataclasses import dataclass
from pathlib import Path

import click
import pytest

from licraft.cli import lmutil
from licraft.cli.main import cli


@dataclass(frozen=True)
class Safe:
    """The command only reads or adds, or `change` is exactly what its command line names."""

    change: str = ""


@dataclass(frozen=True)
class Refuses:
    """The command causes `harm` only with `option`, as `test` checks."""

    harm: str
    option: str
    test: str


@dataclass(frozen=True)
class Protects:
    """The command keeps or hides `what` without being asked to, as `test` checks."""

    what: str
    test: str


READS = Safe()
GO_ON_OPTIONS = {"--yes", "--force", "--anyway", "--replace", "--overwrite", "--any-pool", "--http"}

LICENSES = "integration/licenses/test_pool_vendors.py::test_"
WRONG_FILE = f"{LICENSES}a_wrong_file_is_refused_unless_forced_and_rolled_back_with_one_command"
ENDING = f"{LICENSES}commands_name_the_checkouts_that_they_would_end_and_need_confirmation"
POLICY_ROLLBACK = "integration/licenses/test_policy_history.py::test_a_rollback_is_confirmed"
SAFEGUARDS = "unit/cli/arguments/test_cli_safeguards.py::test_"
SECRETS = "integration/security/test_printed_secrets.py::test_a_redirected_token_is_private"
SITES = "integration/sites/test_site_commands.py::test_"
SITE = f"{SITES}a_site_is_managed_from_its_first_lease_to_its_removal"
ROTATION = "integration/security/test_deploy_renew_token.py::test_"
SALES = "unit/cli/licenses/test_vendor_inheritance.py::test_"
PRODUCTS = "unit/activation/test_activation_guards.py::test_"
REFUSALS = "unit/cli/licenses/test_vendor_refuse.py::test_"
ORDERS = "unit/activation/test_activation_orders.py::test_"

EDITS = Refuses(
    "undo an edit on a server",
    "--overwrite",
    "docs/test_deploying.py::"
    "test_the_unit_of_a_package_gets_server_yaml_and_no_other_server_is_touched",
)
UNBOUND = Refuses(
    "sell seats that work in every pool", "--any-pool", f"{SALES}a_sale_needs_a_binding_or_a_choice"
)
MOVED_TERMS = Protects(
    "a replaced code's terms", f"{SALES}a_move_to_another_pool_keeps_all_other_terms"
)
RENEWED_TERMS = Protects(
    "a renewed code's terms", f"{SALES}a_narrower_node_locked_renewal_leaves_the_paid_term_alone"
)
RENEWED_OPTIONS = Protects(
    "a renewed code's options",
    f"{SALES}a_renewal_changes_one_option_and_removes_another_only_on_request",
)
KEY = Protects("a printed activation key", f"{PRODUCTS}a_redirected_secret_is_private")
MACHINE_TOKEN = Protects(
    "the machine's token",
    "integration/cli/test_pool_lmstat.py::"
    "test_another_server_in_the_license_path_never_gets_the_token",
)

RISKS = {
    "admin add": [Protects("the printed token", SECRETS)],
    "admin list": [READS],
    "admin remove": [Safe("revokes the named person's token")],
    "ask": [Safe("sends a request, which the holder may ignore")],
    "audit show": [READS],
    "audit verify": [READS],
    "booking change": [Safe("changes the named features or end; running steps keep their seats")],
    "booking end": [Safe("ends the named booking; running steps keep their seats")],
    "booking list": [READS],
    "booking make": [Safe("takes seats")],
    "booking slurm-job": [Safe("books and frees the seats of the calling job")],
    "check": [
        Protects(
            "a file that is not its own state file",
            f"{SAFEGUARDS}check_overwrites_only_its_own_state_file",
        )
    ],
    "checkout": [Safe("takes seats")],
    "connect": [Safe("replaces the same pool's connection file")],
    "demo": [Safe("creates or restarts a demo pool on loopback")],
    "deploy": [
        EDITS,
        Protects(
            "the seats when the servers' URLs change",
            "docs/test_deploying.py::test_a_machine_that_is_not_reached_holds_up_restarts_but_no_token",
        ),
    ],
    "exec": [
        Protects(
            "every feature before `--`",
            "unit/cli/jobs/test_exec_arguments.py::test_features_and_command",
        )
    ],
    "features": [READS],
    "free": [READS],
    "holders": [READS],
    "init": [
        Refuses(
            "send tokens over a network unencrypted",
            "--http",
            "unit/cli/servers/test_cli_init.py::"
            "test_tokens_cross_a_network_unencrypted_only_on_request",
        )
    ],
    "kubernetes run": [Safe("runs a server")],
    "kubernetes scale-down": [Safe("drains and removes the servers above the named count")],
    "license add-code": [
        Refuses(
            "narrow a term, or pool two vendors' seats",
            "--yes",
            f"{LICENSES}adding_a_code_asks_only_if_something_is_lost",
        )
    ],
    "license diff": [READS],
    "license install": [
        Refuses(
            "narrow a term, or pool two vendors' seats",
            "--yes",
            f"{LICENSES}vendor_file_replaces_only_its_own_seats_and_warns_of_reductions",
        ),
        Refuses("install a file without a usable code", "--force", WRONG_FILE),
        Protects(
            "the installed codes, if the file only adds",
            "scenario/licenses/test_wrong_files.py::"
            "test_a_file_of_added_codes_keeps_the_installed_ones",
        ),
    ],
    "license refresh": [
        Refuses(
            "install an update that narrows a term",
            "--yes",
            "integration/licenses/test_published_updates.py::"
            "test_a_pool_receives_what_two_vendors_sell_and_nobody_loses_a_seat",
        )
    ],
    "license request": [READS],
    "license rollback": [Refuses("narrow a term", "--yes", WRONG_FILE)],
    "license set-clock": [Safe("undoes a recent jump of the pool clock")],
    "license show": [READS],
    "license verify": [READS],
    "lmstat": [MACHINE_TOKEN],
    "lmutil lmcksum": [MACHINE_TOKEN],
    "lmutil lmdiag": [MACHINE_TOKEN],
    "lmutil lmhostid": [READS],
    "lmutil lmremove": [Safe("ends the checkout that it names, as FlexNet's does"), MACHINE_TOKEN],
    "lmutil lmstat": [MACHINE_TOKEN],
    "lmutil lmver": [READS],
    "machine-id": [READS],
    "named-users add": [Safe("assigns free places")],
    "named-users list": [READS],
    "named-users remove": [Refuses("end checkouts", "--yes", ENDING)],
    "notify": [Safe("sends a test notification")],
    "offline accept": [Safe("saves seats on this machine")],
    "offline answer": [Safe("takes seats for the requesting machine")],
    "offline list": [READS],
    "offline refresh": [Safe("switches seats to a renewed license")],
    "offline renew": [Safe("sets the end of this machine's seats")],
    "offline request": [Safe("saves a request on this machine")],
    "offline return": [Safe("returns the named seats")],
    "offline take": [Safe("takes seats")],
    "offline write-off": [Refuses("let usage exceed the license", "--yes", ENDING)],
    "openapi": [READS],
    "policy check": [READS],
    "policy diff": [READS],
    "policy groups": [READS],
    "policy history": [READS],
    "policy import": [Safe("prints a policy, and installs nothing")],
    "policy install": [
        Refuses("end checkouts", "--yes", ENDING),
        Refuses(
            "install a likely mistake, such as admitting everyone",
            "--anyway",
            f"{LICENSES}a_policy_that_only_allows_is_installed_only_anyway",
        ),
    ],
    "policy rollback": [
        Refuses("end checkouts", "--yes", POLICY_ROLLBACK),
        Refuses("install a likely mistake", "--anyway", POLICY_ROLLBACK),
    ],
    "policy show": [READS],
    "policy sync": [Safe("follows the directory; a suspicious loss needs --accept GROUP")],
    "pool allow-empty": [
        Refuses(
            "grant the old pool's seats again",
            "--yes",
            f"{SAFEGUARDS}without_a_terminal_the_refusal_names_the_consequence_and_the_option",
        )
    ],
    "pool connection": [Protects("the printed administrator's token", SECRETS)],
    "pool restore": [
        Refuses(
            "bring back files that a surviving directory has replaced",
            "--yes",
            "integration/backups/test_backups.py::"
            "test_restore_drops_the_files_of_a_surviving_directory_only_if_told_to",
        )
    ],
    "pool save": [
        Refuses(
            "overwrite a later backup, or another pool's",
            "--force",
            "integration/backups/test_backups.py::"
            "test_a_backup_is_replaced_only_by_a_later_one_of_its_pool",
        )
    ],
    "pool set": [Safe("changes the named settings")],
    "queue": [READS],
    "release": [
        Refuses(
            "end a running application's checkout",
            "--yes",
            "integration/seats/test_reclaiming.py::"
            "test_a_user_releases_the_seat_on_another_machine",
        )
    ],
    "renew": [
        Refuses(
            "lock out clients that have only the old CA",
            "--yes",
            f"{ROTATION}lost_ca_is_replaced_while_clients_hold_seats",
        ),
        EDITS,
    ],
    "report checkouts": [READS],
    "report user": [READS],
    "report statement": [
        Refuses(
            "overwrite a final statement",
            "--replace",
            "integration/monitoring/test_statement_commands.py::"
            "test_statements_are_written_chained_and_verified",
        ),
        Protects(
            "other vendors' features",
            "integration/monitoring/test_statement_commands.py::"
            "test_each_vendor_gets_its_own_statement_and_directory",
        ),
    ],
    "report usage": [READS],
    "revoke": [
        Refuses("end checkouts that are not named by ID, or that users share", "--yes", ENDING)
    ],
    "run": [Safe("runs a server, which installs a newer `license_file`")],
    "seats add": [Safe("returns retired seats")],
    "seats borrowing": [Safe("changes the named limits")],
    "seats distribute": [Safe("moves only unused seats")],
    "seats retire": [Safe("retires the named number of seats, once they are unused")],
    "seats show": [READS],
    "server add": [
        Protects(
            "another pool, and the directory's token",
            "integration/cli/test_named_pool.py::"
            "test_a_directory_and_variables_of_different_pools_change_nothing",
        )
    ],
    "server certificate": [
        Refuses(
            "overwrite another CA's certificate and its key",
            "--yes",
            f"{SAFEGUARDS}server_certificate_overwrites_another_cas_files_only_with_yes",
        )
    ],
    "server drain": [
        Refuses(
            "leave no server that grants seats",
            "--yes",
            "integration/pool/test_pool_draining.py::"
            "test_a_drained_server_is_ready_only_while_the_others_have_failed",
        )
    ],
    "server failovers": [READS],
    "server lead": [Safe("changes the leader")],
    "server list": [READS],
    "server priority": [Safe("moves the named servers to the front")],
    "server reload": [Safe("applies the server's files")],
    "server remove": [
        Refuses(
            "remove a server for good",
            "--yes",
            "integration/cli/test_named_pool.py::test_dir_overrides_the_variables_of_another_pool",
        )
    ],
    "server transfers": [READS],
    "server undrain": [Safe("lets the named server grant seats")],
    "setup": [
        Refuses(
            "uninstall the server, give up an address, or lose changes in a restore",
            "--yes",
            "integration/cli/test_setup.py::"
            "test_lost_data_is_reported_and_an_uninstalled_server_can_be_restored",
        ),
        Protects(
            "a firewall's restriction of the port",
            "unit/cli/setup/test_firewall.py::test_a_mention_in_any_zone_keeps_the_port_closed",
        ),
        Protects(
            "the machine's newer tokens in a restore",
            "released/upgrades/test_restore_table.py::"
            "test_a_shared_token_that_was_replaced_on_the_machine_stays_revoked",
        ),
    ],
    "site add": [Protects("the printed credential", SECRETS)],
    "site join": [
        Refuses(
            "displace a connected pool",
            "--replace",
            "scenario/sites/test_site_mistakes.py::test_a_duplicate_is_refused_even_in_a_later_outage",
        ),
        Protects("the options of an earlier join", SITE),
    ],
    "site leave": [Refuses("stop granting seats", "--yes", SITE)],
    "site list": [READS],
    "site remove": [Refuses("disconnect a site", "--yes", SITE)],
    "site revoke": [
        Refuses(
            "end a site's checkouts",
            "--yes",
            "integration/sites/test_sites_over_http.py::"
            "test_the_parents_commands_cover_a_site_with_the_callers_role",
        )
    ],
    "site set": [Safe("changes the named limits")],
    "site show": [READS],
    "site write-off": [Refuses("let usage exceed the license", "--yes", SITE)],
    "slurm": [Safe("with --apply, copies the pool's counts to Slurm"), MACHINE_TOKEN],
    "status": [READS],
    "token forget": [
        Refuses(
            "lock out clients that use the old token",
            "--yes",
            f"{ROTATION}token_is_rotated_and_users_of_the_old_token_are_listed",
        ),
        EDITS,
    ],
    "token new": [EDITS],
    "token users": [READS],
    "top": [READS],
    "vendor activation backup": [Safe("writes a new, private directory")],
    "vendor activation cancel": [
        Refuses(
            "end the paid time of other orders",
            "--yes",
            f"{ORDERS}the_vendor_can_shorten_a_key_and_always_cancel_it",
        )
    ],
    "vendor activation init": [
        Refuses(
            "stop sold keys", "--yes", f"{PRODUCTS}init_asks_before_sold_keys_may_stop_working"
        ),
        Protects(
            "the product's other terms", f"{PRODUCTS}a_repeated_init_changes_only_what_it_names"
        ),
    ],
    "vendor activation list": [KEY],
    "vendor activation refund": [Safe("undoes the named order, which --undo restores")],
    "vendor activation release": [Safe("frees the named machine's place")],
    "vendor activation renew-codes": [
        Protects(
            "the products' terms",
            f"{PRODUCTS}renewed_codes_keep_their_terms_unless_another_key_signed_them",
        )
    ],
    "vendor activation replace": [Safe("ends the named order's old key"), KEY],
    "vendor activation sell": [
        Refuses(
            "give a lifetime key an end",
            "--yes",
            f"{ORDERS}a_length_does_not_end_a_lifetime_key_unasked",
        ),
        KEY,
    ],
    "vendor activation serve": [Safe("runs the service")],
    "vendor activation token": [
        Refuses("lock out the shop", "--yes", f"{ORDERS}the_shop_api_needs_the_current_token"),
        Protects("the printed token", KEY.test),
    ],
    "vendor cancel": [
        Refuses(
            "end a sale for good",
            "--yes",
            "unit/cli/licenses/test_vendor_cancel.py::test_a_cancellation_needs_confirmation",
        )
    ],
    "vendor code": [UNBOUND, MOVED_TERMS, RENEWED_TERMS, RENEWED_OPTIONS],
    "vendor deliver": [Safe("rewrites the customers' files from the register")],
    "vendor file": [READS],
    "vendor inspect": [READS],
    "vendor keygen": [Safe("never overwrites a key")],
    "vendor list": [READS],
    "vendor move": [Safe("moves the named sale to the named pool or machine")],
    "vendor publish": [Safe("rewrites the pools' update files from the register")],
    "vendor record": [Safe("adds to the register")],
    "vendor refuse": [
        Refuses("lock out a paying customer", "--yes", f"{REFUSALS}a_leaked_pool_key"),
        Refuses("outgrow older servers", "--yes", f"{REFUSALS}a_list_beyond_the_old_limit"),
    ],
    "vendor reissue": [Safe("signs the same terms with the named key")],
    "vendor renew": [RENEWED_TERMS],
    "vendor sign": [UNBOUND, MOVED_TERMS, RENEWED_OPTIONS],
    "vendor updates-url": [Safe("sets the address in vendor.pub")],
    "vendor upgrade": [Safe("signs the same terms for the named version")],
    "vendor verify": [READS],
    "why": [READS],
}


def list_commands(group, prefix=""):
    for name in group.list_commands(None):
        command = group.get_command(None, name)
        if isinstance(command, click.Group):
            yield from list_commands(command, f"{prefix}{name} ")
        else:
            yield prefix + name, command


@pytest.fixture(name="commands", scope="module")
def commands_fixture():
    return dict(list_commands(cli)) | {f"lmutil {n}": each for n, each in lmutil.COMMANDS.items()}


def test_every_command_has_a_row(commands):
    assert commands.keys() == RISKS.keys()


def test_the_options_that_allow_harm_are_those_in_the_table(commands):
    for name, command in commands.items():
        options = {option for each in command.params for option in each.opts + each.secondary_opts}
        listed = {each.option for each in RISKS.get(name, ()) if isinstance(each, Refuses)}
        assert options & GO_ON_OPTIONS == listed, name


def test_the_named_tests_exist():
    named = {each.test for row in RISKS.values() for each in row if not isinstance(each, Safe)}
    for test in named:
        path, _, function = test.partition("::")
        module = ast.parse((Path(__file__).parents[1] / path).read_text())
        assert function in {getattr(each, "name", "") for each in module.body}, test
