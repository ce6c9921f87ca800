"""Files of FlexNet, RLM and Sentinel become policies under which the same people get seats.

`cases.yaml` has what their documentation says; its `source` names it.
"""

import asyncio
from datetime import UTC, datetime
from pathlib import Path

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import VendorPrivateKey
from licraft.licensing.license_file import write_license_file
from licraft.policies import options_file, sentinel_reservations
from licraft.policies.import_result import ImportResult, ImportVerdict
from licraft.policies.policy import read_policy
from licraft.policies.subjects import PolicyClient
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo, HeartbeatRequest
from licraft.schema.offline import OfflineRequest, OfflineReturn
from licraft.schema.policies import PolicyRequest
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.testing import InProcessPool

pytestmark = pytest.mark.gate

CASES = yaml.safe_load(Path(__file__).with_name("cases.yaml").read_text())["cases"]
PRODUCTS = {"flexnet": options_file.FLEXNET, "rlm": options_file.RLM}
CODES = {
    "excluded": "excluded",
    "not-included": "excluded",
    "no-project": "excluded",
    "max": "limit_reached",
    "reserved": "limit_reached",
    "in-use": "no_seats",
    "offline-excluded": "excluded",
    "offline-not-included": "excluded",
    "offline-count": "limit_reached",
    "not-returnable": "not_found",
}
"""The code of each reason for a denial."""
SHARES = {"U": "user", "H": "host", "D": "display"}
HEARTBEAT_S = 20.0
MACHINE = ["id.1234", "board.5678"]


def read(text: str, product: str | None = None, packages: dict | None = None) -> ImportResult:
    if product == "sentinel" or (product is None and sentinel_reservations.is_lsreserv_file(text)):
        return sentinel_reservations.read_lsreserv(text)
    return options_file.read_options_file(
        text, PRODUCTS.get(product) or options_file.detect_product(text), packages
    )


def licensed(key: VendorPrivateKey, features: dict) -> str:
    """A license file with what the vendor of a case allows."""
    codes = []
    for feature, parts in features.items():
        for part in [{"seats": parts}] if isinstance(parts, int) else parts:
            options = {
                "share": ",".join(SHARES[letter] for letter in part.get("share", "")),
                "share_limit": str(part.get("share_limit", "")),
                "overdraft": str(part.get("overdraft", "")),
                "min_idle": f"{part['min_timeout']}s" if "min_timeout" in part else "",
                "linger": f"{part['hold']}s" if "hold" in part else "",
            }
            options = {name: value for name, value in options.items() if value}
            code = make_code(
                key,
                feature=feature,
                count=part["seats"],
                version=part.get("version"),
                options=options,
            )
            codes.append(read_code(code, [key.public]))
    return write_license_file(None, 2, codes)


class Play:
    """The programs of a case, at one server."""

    def __init__(self, pool: InProcessPool):
        self.pool = pool
        self.server = pool.leader
        self.now_s = 0.0
        self.steps = {}
        self.asking = {}
        self.idle_since = {}
        self.away = False

    async def wait_until(self, at_s: float):
        """Let time go by: programs go on to send heartbeats, and say since when they are idle."""
        passed_s, self.now_s = at_s - self.now_s, at_s
        if self.idle_since or self.away:
            # Nothing here goes by the servers' own time, of which a day takes long.
            for clock in self.pool.clocks.values():
                clock.set_wall(clock.wall() + passed_s)
            passed_s = 12.0 if passed_s else 0.0
        while passed_s > 0:
            await self.heartbeat()
            await self.pool.advance(min(HEARTBEAT_S, passed_s))
            passed_s -= HEARTBEAT_S
        await self.heartbeat()

    async def heartbeat(self):
        """Renew each seat, and check in a lost one, as the clients do."""
        for name, task in self.asking.items():
            if task.done() and isinstance(answer := task.result()[1], Authorization):
                idle_s = self.now_s - self.idle_since.get(name, self.now_s)
                request = HeartbeatRequest([answer.token], idle=[idle_s])
                (result,) = self.pool.server(self.server).heartbeat(request)[1].results
                if result.status == "lost":
                    await self.pool.checkin(self.server, answer.token)

    async def take(self, name: str, step: dict) -> object:
        """Return the response to an application's checkout, or None while it waits."""
        CLIENT_ADDRESS.set(step.get("ip", ""))
        who = ClientInfo(
            id=name,
            user=step["user"],
            host=step["host"],
            project=step.get("project", ""),
            display=step.get("display", ""),
        )
        if "offline" in step:
            self.away = True
            request = OfflineRequest(
                step["feature"], name, MACHINE, seconds=step["offline"] * 3600.0, client=who
            )
            return (await self.pool.server(self.server).take_offline(request))[1]
        request = CheckoutRequest(
            step["feature"],
            step.get("count", 1),
            wait=600.0 if step.get("wait") else 0.0,
            version=step.get("version"),
            client=who,
        )
        self.asking[name] = asyncio.create_task(self.pool.checkout(self.server, request))
        if step.get("idle"):
            self.idle_since[name] = self.now_s
        await self.pool.advance(1.0)
        return self.asking[name].result()[1] if self.asking[name].done() else None

    async def give_back(self, name: str):
        answer = (await self.asking.pop(name))[1]
        await self.pool.checkin(self.server, answer.token)
        await self.pool.advance(1.0)


@pytest.mark.sweep(20)
@pytest.mark.parametrize("case", CASES, ids=lambda case: case["id"])
async def test_the_same_people_get_seats(case):
    found = read(case["options"], case["product"], case.get("packages"))
    policy = found.render_policy(1, case["id"])
    async with InProcessPool(1, wall_believed_after_s=0.0) as pool:
        server = pool.server(pool.leader)
        answer = await server.admin.change_handlers.install_license(
            licensed(pool.key, case["licensed"])
        )
        assert answer.sequence == 2, answer
        answer = await server.admin.change_handlers.install_policy(
            PolicyRequest(policy, anyway=True)
        )
        assert answer.number == 1, answer
        await pool.advance(1.0)  # Seats that the policy takes out of service are gone.
        play = Play(pool)
        for number, step in enumerate(case["requests"]):
            await play.wait_until(step.get("at", play.now_s))
            if step.get("do") == "checkin":
                await play.give_back(step["of"])
                for name in step.get("next", []):
                    assert play.asking[name].done(), (step, policy)
                continue
            if step.get("do") == "return":
                answer = await server.clients.offline.check_in(step["of"], OfflineReturn("unknown"))
            else:
                answer = await play.take(step.get("as", f"p{number}"), step)
            expected = {"granted": None, "queued": None}.get(step["expect"])
            code = CODES[step["reason"]] if step["expect"] == "denied" else expected
            assert getattr(answer, "code", None) == code, (step, policy, answer)
            assert (answer is None) == (step["expect"] == "queued"), (step, policy, answer)


def test_each_line_is_reported():
    found = read(
        "# the design office\n"
        "GROUP design ann \\\n  bob\n"
        "INCLUDE cad GROUP design\n"
        "EXCLUDE cad GROUP desing\n"
        "RESERVE 2 cad USER ann\n"
        "NOLOG QUEUED\n"
        "USERCASEINSENSITIVE ON\n"
    )
    said = [(line.number, line.verdict) for line in found.lines]
    kept, nothing = ImportVerdict.KEPT, ImportVerdict.NO_EFFECT
    assert said == [(2, kept), (4, kept), (5, nothing), (6, kept), (7, nothing), (8, nothing)]
    why = {line.number: line.why for line in found.lines}
    assert "denies cad to everyone who is not on the list" in why[4]
    assert "no GROUP `desing`" in why[5]
    assert "FlexNet has no keyword `USERCASEINSENSITIVE`" in why[8]


@pytest.mark.parametrize(
    ("text", "product"),
    [
        ("TIMEOUT cad 3600", "FlexNet"),
        ("TIMEOUT 3600 cad", "RLM"),
        ("EXCLUDE cad user ann", "RLM"),
        ("EXCLUDE cad USER ann", "FlexNet"),
        ("GROUP project ann\nEXCLUDE cad GROUP project", "FlexNet"),
        ("TIMEOUTALL 3600 # one hour", "FlexNet"),
        ("INCLUDE cad USER ann\nEXCLUDE cad user bob", "FlexNet"),
        ("MAX 2 user GROUP host", "FlexNet"),
        ("EXCLUDE cad USER ann id=7", "RLM"),
        ("# reservations\ncad:design:1:ann bob", "Sentinel"),
        ("cad:design:1:ann bob\ncad,1.0,100:0:team:5:20:ann", "Sentinel"),
        ("cad:design:1:ann bob", "Sentinel"),
        ("", "FlexNet"),
    ],
)
def test_the_product_is_known_by_its_lines(text, product):
    assert read(text).product == product


def test_lossy_conversion_of_a_line_is_reported():
    found = read("GROUP x CORP\\ann bob\nMAX 1 cad USER CORP\\bob\n")
    assert ["CORP\\" in line.why for line in found.lines] == [True, True]
    [line] = read("ACTIVATION_LOWWATER cad 2").lines
    assert "has no activation" in line.why
    [rule] = read("cad:x:2:100%%user 5%user").rules
    assert rule.people == "100%user, 5user"
    [line] = read("cad:x:2:$0x4f3c5801").lines
    assert (line.verdict, "$0x4f3c5801" in line.why) == (ImportVerdict.NO_EFFECT, True)


def test_rlm_server_options_file_has_no_feature_rules():
    own = "INCLUDE status internet 172.16.7.*\nEXCLUDE reread host ws12\nNOLOG status\n"
    found = read(own)
    assert (found.product, found.rules) == ("RLM", [])
    assert {line.verdict for line in found.lines} == {ImportVerdict.NO_EFFECT}
    assert read(f"{own}INCLUDE cad user ann").rules  # Then `status` is a feature, too.


PEOPLE = ("ann", "bob", "carl")


@given(
    st.lists(
        st.tuples(
            st.sampled_from(["INCLUDE", "EXCLUDE"]),
            st.sampled_from(["", ":key=1", ":key=2", ":key=3"]),
            st.sampled_from(PEOPLE),
        ),
        max_size=6,
    )
)
def test_access_to_one_license_grants_access_to_the_feature(lines):
    text = "".join(f"{keyword} cad{which} USER {who}\n" for keyword, which, who in lines)
    policy = read_policy(read(text, "flexnet").render_policy(1, ""))
    licenses = {which for _, which, _ in lines if which}
    if len(licenses) < 2:  # It is the only one.
        lines, licenses = [(keyword, "", who) for keyword, _, who in lines], {""}

    def may_use(license: str, who: str) -> bool:
        about = [(keyword, named) for keyword, which, named in lines if which in ("", license)]
        included = [named for keyword, named in about if keyword == "INCLUDE"]
        return ("EXCLUDE", who) not in about and (not included or who in included)

    for who in PEOPLE:
        rule = policy.find_access_rule("cad", PolicyClient(who), datetime(2026, 12, 24, tzinfo=UTC))
        expected = any(may_use(license, who) for license in licenses)
        assert (rule is None or rule.is_allow_rule) == expected, (who, text)


WORDS = st.sampled_from(
    [
        *("INCLUDE", "EXCLUDE", "INCLUDEALL", "EXCLUDEALL", "GROUP", "HOST_GROUP", "USER", "HOST"),
        *(
            "INTERNET_GROUP",
            "INTERNET",
            "MAX",
            "RESERVE",
            "2",
            "EXEMPT_MAX",
            "ALL_USERS",
            "PROJECT",
            "user",
            "group",
            "noproject",
            "cad",
            "design",
        ),
        *("MAX", "RESERVE", "2", "EXEMPT_MAX", "ALL_USERS", ":1:", "cad:x:2:"),
        *("*", "ann", "Ann", "no", "on", "10.1.*.9", "ws12.example.com", "id=7", "!bob", "$ws"),
        *("all", "none", "a/b", "host", "key=1", "cad:key=1", "cad:key=2", "ALL_GROUPS", "$0x1f"),
        *("#", "\\", '"', ":", ",", "=", "-", "a:b", '"x', "@", "%", "`", "'", "\u00e4"),
    ]
)
LINES = st.lists(st.lists(WORDS, max_size=6).map(" ".join), max_size=8).map("\n".join)


@given(LINES, st.sampled_from(["flexnet", "rlm", "sentinel", None]))
def test_whatever_a_file_says_its_policy_can_be_read(text, product):
    found = read(text, product)
    policy = read_policy(found.render_policy(1, text))
    assert not policy.errors
    assert not policy.ambiguities
    assert len(policy.rules) == len(found.rules)
    for rule, written in zip(found.rules, policy.rules, strict=True):
        assert (rule.verb, rule.people) == (written.verb, written.people)
