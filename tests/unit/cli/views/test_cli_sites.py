"""The site file, the limit options, and what commands say about sites."""

import quopri
from datetime import datetime, timedelta

import msgspec
import pytest
from click.testing import CliRunner
from status_views import pool, seats

from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.views.site_summary import describe_site
from licraft.cli.main import cli
from licraft.cli.site.limit_options import apply_changes, find_ineffective_limits
from licraft.cli.site.site_file import format_site_file, read_ca_certificates, read_site_file
from licraft.cli.slurm.command import compute_desired_resources
from licraft.schema.site_status import SiteFeatureView, SiteView
from licraft.schema.sites import SiteFile, SiteLimitsBody, SiteSettings

FILE = SiteFile("lyon", "acme", "k" * 43, "5e" * 32, ["https://alpha:7700"], ca="some\ntext")
TEXT = f"{format_site_file(FILE)}\n"
LINES = TEXT.splitlines(keepends=True)


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.replace("\n", "\r\n").encode("utf-8-sig"),
        TEXT.replace("\n", "\r\n").encode("utf-16"),
        TEXT.encode("utf-16-le"),
        f"Grüße,\n\n{TEXT}\n-- \nAnn".encode("cp1252"),
        "".join(f"> {line}\n" for line in LINES).encode(),
        TEXT.replace("\n", " ").encode(),
        TEXT.replace("-----", "\u2014\u2014\u2013").replace(" ", "\u00a0").encode(),
        quopri.encodestring(TEXT.replace("\n", "").encode()),
        (TEXT + "".join(f"> {line}" for line in LINES)).encode(),
        msgspec.json.encode(FILE),
    ],
    ids=[
        *("plain", "notepad", "powershell", "no-mark", "mail", "quoted", "one-line"),
        *("word", "quoted-printable", "with-reply", "json"),
    ],
)
def test_a_site_file_survives_mail_and_editors(tmp_path, data):
    (tmp_path / "lyon.site").write_bytes(data)
    assert read_site_file(str(tmp_path / "lyon.site")) == FILE


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "is empty"),
        ("".join(LINES[:-2]), "BEGIN or END line is missing"),
        ("".join(LINES[:-2] + LINES[-1:]), "is damaged"),
        ("".join([*LINES[:-3], LINES[-3].swapcase(), *LINES[-2:]]), "is damaged"),
        (TEXT + format_site_file(msgspec.structs.replace(FILE, site="oslo")), "2 site files"),
        ("sequence: 1\ncodes:\n  - code: LIC1.eyJ.abc\n", "is a license file for licraft"),
        ('{"site": "lyon"}', "missing required field `parent`"),
    ],
    ids=["empty", "cut", "line-lost", "changed", "two", "license", "json"],
)
def test_an_unusable_site_file_gives_the_cause(tmp_path, text, cause):
    (tmp_path / "lyon.site").write_text(text)
    with pytest.raises(CommandError, match=cause):
        read_site_file(str(tmp_path / "lyon.site"))


def test_a_ca_key_never_gets_into_a_site_file(tmp_path):
    assert CliRunner().invoke(cli, ["init", str(tmp_path / "p"), "--servers", "1"]).exit_code == 0
    key, certificate = ((tmp_path / "p" / name).read_text() for name in ("ca.key", "ca.crt"))
    (tmp_path / "both.pem").write_text(key + certificate)
    assert read_ca_certificates(tmp_path / "both.pem") == certificate
    with pytest.raises(CommandError, match="private key for TLS, not a certificate"):
        read_ca_certificates(tmp_path / "p" / "ca.key")


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        ("add lyon --lease 5s", "from 10s to 30d"),
        ("add lyon --cap cad=1,sim=2", "repeat --cap"),
        ("add lyon --floor cad=-1", "a whole number"),
        ("add lyon --floor 1 --floor 2", "given twice for all features"),
        ("add São/Paulo", "ASCII letters"),
        ("set lyon", "nothing to change"),
    ],
)
def test_bad_limits_are_refused_before_a_server_is_asked(arguments, cause):
    done = CliRunner().invoke(cli, ["site", *arguments.split()])
    assert (done.exit_code, cause in done.output) == (2, True), done.output


def test_a_change_keeps_the_limits_that_it_does_not_name():
    current = {"": SiteLimitsBody(1, 9, 600), "cad": SiteLimitsBody(2, 8), "sim": SiteLimitsBody(3)}
    changed = apply_changes({"cad": {"cap": None, "lease": 60}}, current)
    assert changed == SiteSettings(None, {"cad": SiteLimitsBody(2, None, 60)})


@pytest.mark.parametrize(
    ("limits", "warning"),
    [
        ({"cda": SiteLimitsBody(1)}, "no feature cda"),
        ({"cad": SiteLimitsBody(9), "": SiteLimitsBody(cap=5)}, "lowers the floor 9"),
        ({"": SiteLimitsBody(100)}, "all of the pool's seats"),
    ],
)
def test_limits_that_do_not_do_what_they_say_get_a_warning(limits, warning):
    cad = msgspec.structs.replace(seats("cad", 0), servers={"alpha": None})
    (found,) = find_ineffective_limits({name: {} for name in limits}, limits, [cad])
    assert warning in found


def test_a_site_without_contact_is_described_with_its_seats_and_their_end():
    since = datetime.now().replace(hour=9, minute=12).astimezone()
    until = (since.replace(tzinfo=None) + timedelta(days=3)).astimezone()
    cad = SiteFeatureView("cad", 125, 100, until.isoformat(), 5000, 0, None, 259_200)
    site = SiteView("lyon", "no_contact", since.isoformat(), [cad], SiteLimitsBody())
    # The day is named too if midnight passes during the test.
    assert describe_site(site).replace(f"since {since:%A} ", "since ") == (
        f"lyon: no contact since 09:12 {since:%Z}; runs on its own with 125 cad "
        f"until {until:%A} 09:12 {until:%Z}"
    )


def test_slurm_sees_the_seats_that_a_site_could_lease():
    leased = {"entitled": 5, "deployed": 5, "leasable": 50, "obtainable": 30}
    cad = msgspec.structs.replace(seats("cad", 4), **leased)
    assert compute_desired_resources([cad], pool())[0] == {"cad": (50, 19)}


def test_seats_at_sites_are_not_free_at_the_parent():
    away = {"deployed": 90, "commuters": 20, "at_sites": 20, "in_use_at_sites": 15, "withheld": 10}
    cad = msgspec.structs.replace(seats("cad", 4), **away)
    assert compute_desired_resources([cad], pool())[0] == {"cad": (100, 34)}
    assert cad.seat_counts.available == 66
