"""Runs `licraft vendor` in the current directory, for the tests of a vendor's routine."""

import shlex
from datetime import UTC, datetime, timedelta

from click.testing import CliRunner

from licraft.cli.main import cli
from licraft.offline.machine_id import format_machine_id
from licraft.util.pasted_codes import find_codes
from licraft.vendor import read_code

PC, LAPTOP, THIRD = (
    format_machine_id([("system", n), ("disk", n)]) for n in (b"pc1", b"pc2", b"pc3")
)
KEY_A, KEY_B = 43 * "a", 43 * "b"
SELL = "code --key vendor.key --customer Acme --feature cad"
UNBOUND = f"{SELL} --any-pool"
RENEW = "renew --key vendor.key"
DELIVER = "deliver out --pub vendor.pub"


def run(words, stdin="", status=0):
    done = CliRunner().invoke(cli, ["vendor", *shlex.split(words)], input=stdin)
    assert done.exit_code == status, done.output
    return done


def codes_in(text):
    return [read_code(code, ()) for code in find_codes(text)]


def day(days):
    return datetime.now(UTC).date() + timedelta(days)
