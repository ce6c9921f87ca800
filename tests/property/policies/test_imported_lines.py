"""An import never ignores surplus words, and never silently reaches other vendors' features."""

from datetime import UTC, datetime

import pytest
from click.testing import CliRunner
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from licraft.cli.main import cli
from licraft.policies.import_result import ImportResult, ImportVerdict
from licraft.policies.options_file import FLEXNET, RLM, read_options_file
from licraft.policies.policy import read_policy
from licraft.policies.sentinel_reservations import SENTINEL, read_lsreserv
from licraft.policies.subjects import PolicyClient

NOW = datetime(2026, 12, 24, tzinfo=UTC)
FOR_ALL = {
    FLEXNET: "INCLUDEALL USER ann; EXCLUDEALL USER ann; INCLUDEALL_BORROW USER ann; "
    "EXCLUDEALL_BORROW HOST ws; TIMEOUTALL 3600; MAX_BORROW_HOURS * 4; MAX 2 * USER ann",
    RLM: "INCLUDEALL user ann; EXCLUDEALL host ws; INCLUDEALL_ROAM user ann; TIMEOUTALL 3600; "
    "EXCLUDEALL_ROAM user ann; EXCLUDE rlm_roam user ann; ROAM_MAX_DAYS 3 rlm_roam; "
    "EXPRESS off *; EXCLUDEALL noproject",
}
FOR_ONE = {
    FLEXNET: "INCLUDE cad USER ann; EXCLUDE cad HOST ws; MAX 2 cad USER ann; TIMEOUT cad 900; "
    "RESERVE 2 cad PROJECT p; MAX 2 cad GROUP ALL_GROUPS; LINGER cad 60; BORROW_LOWWATER 700 2; "
    "MAX_BORROW_HOURS cad 4; MAX_OVERDRAFT cad 2; INCLUDE_BORROW cad USER ann; NOLOG IN; "
    "EXCLUDE_BORROW cad USER ann; GROUPCASEINSENSITIVE ON; FQDN_MATCHING LENIENT; "
    "AUTOMATIC_REREAD OFF; MAX_CONNECTIONS 9; DAEMON_SELECT_TIMEOUT 9",
    RLM: "EXCLUDE cad noproject; PRIORITY 2 cad user ann; EXEMPT_MAX cad user ann; ROTATE daily; "
    "EXEMPTALL_MAX user ann; TIMEOUT 3600 cad; ROAM_MAX_DAYS 3 cad; ROAM_MAX_COUNT 3 cad; "
    "EXPRESS on cad; MINREMOVE 60 cad; NO_OLD_RLMUTIL; INCLUDE status user ann; "
    "REPORTLOG r.log std auth",
}
COMPLETE_LINES = [
    (product, line)
    for table in (FOR_ALL, FOR_ONE)
    for product, lines in table.items()
    for line in lines.split("; ")
]
SURPLUS = st.lists(
    st.sampled_from(["*", "1", "-1", "sim", "USER", "ON", "k=v"]), min_size=1, max_size=3
)


def read(product: str, text: str, features: tuple[str, ...] = ()) -> ImportResult:
    if product == SENTINEL:
        return read_lsreserv(text, features)
    return read_options_file(text, product, features=features)


def convert(text: str, *options: str):
    return CliRunner().invoke(cli, ["policy", "import", "-", *options], input=text)


@seed(1)
@settings(max_examples=25, deadline=None)
@given(SURPLUS.map(" ".join))
def test_a_line_with_surplus_words_must_be_reviewed(surplus):
    cases = [(product, line, f"{line} {surplus}") for product, line in COMPLETE_LINES]
    cases.append((SENTINEL, "cad:g:1:ann", f"cad {surplus}:g:1:ann"))
    cases.append((SENTINEL, "cad:g:1:ann", f"cad:g:1:ann bob:{surplus}"))
    for product, complete, longer in cases:
        assert not read(product, complete, ("cad",)).to_review, complete
        found = read(product, longer, ("cad",))
        assert found.to_review == {1}, longer
        assert found.lines[0].verdict != ImportVerdict.KEPT, longer


def test_a_numeric_feature_is_not_taken_for_a_number():
    [rule] = read(FLEXNET, "BORROW_LOWWATER 700 * * 2").rules
    assert (rule.verb, rule.features) == ("offline", "700")


@pytest.mark.parametrize(
    ("product", "line"),
    [
        *((product, line) for product, lines in FOR_ALL.items() for line in lines.split("; ")),
        *((RLM, line) for line in ("EXPRESS off", "ROAM_MAX_COUNT 3", "TIMEZONE 00000F")),
        (FLEXNET, "INCLUDEALL GROUP missing"),
        (SENTINEL, ":g:0:ann"),
    ],
)
def test_a_line_for_all_features_is_limited_to_the_vendor_or_reported(product, line):
    [reported] = read(product, line).lines
    assert (reported.verdict, "other vendors" in reported.why) == (ImportVerdict.CHANGED, True)
    limited = read(product, line, ("cad", "sim"))
    assert {rule.features for rule in limited.rules} == {"cad, sim"}
    assert "other vendors" not in limited.lines[0].why


@pytest.mark.parametrize(
    "license",
    [
        'INCREMENT cad acmed 1.0 permanent 5\nPACKAGE suite acmed 1.0 \\\n COMPONENTS="sim:2.0 x"',
        "HOST lic1 ANY\nISV acme\nLICENSE acme cad 1.0 permanent 5\nLICENSE acme sim 1 permanent 5",
    ],
)
def test_the_features_can_come_from_a_license_file(tmp_path, license):
    (tmp_path / "old.lic").write_text(license)
    text = "INCLUDEALL USER ann\nRESERVE 1 render USER ann"
    done = convert(text, "--features", str(tmp_path / "old.lic"))
    policy = read_policy(done.stdout)
    closed = [
        feature
        for feature in ("cad", "sim", "render", "paint")
        if policy.find_access_rule(feature, PolicyClient("bob"), NOW)
    ]
    assert (closed, "vendor" in done.stderr) == (["cad", "sim", "render"], False)
    assert "--features" in convert(text).stderr


@pytest.mark.parametrize("text", ["my secret\nphrase", "NOLOG IN\nMAX two cad USER ann"])
def test_an_import_that_converts_nothing_fails(text):
    done = convert(text)
    assert (done.exit_code, done.stdout, "secret" in done.stderr) == (2, "", False)
