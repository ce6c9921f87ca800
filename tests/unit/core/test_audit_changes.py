"""Stored audit records decode into fields. A change to the record format fails here."""

import pytest
from support.state.pools import ALPHA, BETA, CAD, GAMMA, licensed

from licraft.core.log import commands as c
from licraft.core.log import commands as s
from licraft.core.log.commands import SetPool
from licraft.schema.audit import AuditValue, parse_audit_change
from licraft.server.events.audit_text import describe_record


def recorded(command, who="admin 3f2a91bc (ann@ws12)"):
    pool = licensed(30)
    pool.now(c.Audited(who, "10.0.0.7", command))
    r = pool.state.audit.recent[-1]
    return parse_audit_change(r.who, r.what, r.outcome, r.before, r.after)


@pytest.mark.parametrize(
    ("command", "action", "params"),
    [
        (c.Drain(GAMMA, on=False), "drain", {"server": GAMMA, "on": "False"}),
        (c.PreferLeader(BETA), "prefer_leader", {"server": BETA}),
        (c.RemoveServer(BETA), "remove_server", {"server": BETA}),
        (c.AddServer(c.Member("delta", "d:7701", "http://d")), "add_server", {"server": "delta"}),
        (c.AddAllocations(CAD, -2, ""), "add_allocations", {"feature": CAD, "count": "-2"}),
        (
            c.SetDistribution(CAD, ((ALPHA, 10), (BETA, 20))),
            "set_distribution",
            {"feature": CAD, "distribution": "alpha:10^beta:20"},
        ),
        (c.SetDistribution(CAD, ()), "set_distribution", {"feature": CAD}),
        (
            c.RecordRevocation("x", "2 of cad, Lee, Ann@ws1"),
            "remove_authorization",
            {"count": "2", "feature": CAD, "holder": "Lee, Ann@ws1"},
        ),
        (c.RecordRevocation("x" * 500, "2 of cad, ann"), "remove_authorization", {}),
        (s.SignalServer(BETA, "stop"), "signal_server", {"server": BETA, "signal": "stop"}),
        (s.RemoveAdministrator("uwe k"), "remove_administrator", {"name": "uwe k"}),
        (SetPool(ttl_s=90.0, shown_as="Acme"), "set_pool", {"settings": "ttl_s,shown_as"}),
    ],
)
def test_a_command_has_its_action_and_parameters(command, action, params):
    change = recorded(command)
    assert (change.action, change.params) == (action, params)


@pytest.mark.parametrize(
    ("who", "user", "role"),
    [
        ("admin 3f2a91bc (ann@ws12)", "ann@ws12", "admin"),
        ("client 3f2a91bc", "", "client"),
        ("erika (administers 3f2a91bc)", "erika", ""),
        ("license file /etc/acme.lic", "license file /etc/acme.lic", ""),
    ],
)
def test_the_requester_is_named_without_the_fingerprint(who, user, role):
    change = recorded(c.PreferLeader(BETA), who)
    assert (change.user, change.role) == (user, role)


def test_a_setting_keeps_its_commas():
    change = recorded(SetPool(ttl_s=90.0, shown_as="Acme, Inc"))
    assert change.after == [AuditValue("ttl", "90"), AuditValue("shown_as", "Acme, Inc")]
    assert change.before[1] == AuditValue("shown_as", "")


def test_licensed_seats_name_their_feature_and_a_refusal_its_code():
    change = parse_audit_change(
        "", "", "refused stale_sequence", after="codes 2, entitled cad pro 5"
    )
    assert change.after == [AuditValue("codes", "2"), AuditValue("entitled", "5", "cad pro")]
    assert (change.effect, change.code) == ("refused", "stale_sequence")


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (c.Drain(GAMMA, on=True), "drained gamma|drained yes"),
        (c.AddAllocations(CAD, -2, ""), "retired 2 seats of cad|"),
        (c.SetDistribution(CAD, ((ALPHA, 10), (BETA, 20))), "distributed cad: alpha 10, beta 20|"),
        (c.SetDistribution(CAD, ()), "cleared the distribution of cad|"),
        (c.RecordRevocation("x", "1 of cad, {a}=b@ws1"), "revoked 1 seat of cad from {a}=b@ws1|"),
        (c.RecordRevocation("x", ""), "tried to revoke a checkout that no server reported|"),
        (c.ServeFirst("x" * 500, "1 of cad, ann"), "serve first id xxx|"),
        (
            SetPool(shown_as="a+b", public=True),
            "set the pool's name and guest access|as a+b; public yes",
        ),
    ],
)
def test_a_record_is_put_into_words(command, words):
    pool = licensed(30)
    pool.now(c.Audited("admin 3f2a91bc (ann@ws12)", "10.0.0.7", command))
    text = describe_record(pool.state.audit.recent[-1], lambda _: "seat")
    action, after = words.split("|")
    assert (text.actor, text.action[: len(action)]) == ("ann@ws12 (admin token)", action)
    assert after in text.after
    assert not set("=^:") & set(text.before + text.after)
