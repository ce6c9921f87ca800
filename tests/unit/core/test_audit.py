"""The audit log: each change is recorded, and tampering with records is detected."""

import json
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.state.pools import ALPHA, BETA, CAD, GAMMA, Pool, code, license_file, licensed

from licraft.core.codec import decode_state, encode_state
from licraft.core.command_outcomes import STALE, CommandEffect, CommandOutcome
from licraft.core.log.commands import (
    AddAllocations,
    AddServer,
    Audited,
    Borrow,
    Command,
    Drain,
    InstallLicense,
    Member,
    PreferLeader,
    RecordRevocation,
    RemoveServer,
    SetDistribution,
)
from licraft.core.pool.audit import (
    INITIAL_HASH,
    MAX_RECENT_RECORDS,
    AuditGap,
    AuditLineError,
    AuditRecord,
    AuditTail,
    find_chain_errors,
    parse_audit_line,
)
from licraft.core.rules.audit import MAX_TEXT
from licraft.core.seats.borrow_types import BorrowReason

WHO, WHERE = "admin 3f2a91bc (ann@ws12)", "10.0.0.7"


def ask(pool: Pool, command: Command, who: str = WHO, where: str = WHERE) -> CommandOutcome:
    """Submit a command as an administrator."""
    (outcome,) = pool.now(Audited(who, where, command)).outcomes
    return outcome


def last(pool: Pool) -> AuditRecord:
    return pool.state.audit.recent[-1]


def test_a_record_has_the_person_the_change_and_the_state_before_and_after():
    pool = licensed(30)
    outcome = ask(pool, Drain(GAMMA, on=True))
    assert outcome.effect is CommandEffect.DONE
    assert pool.state.servers[GAMMA].drained
    record = last(pool)
    assert (record.number, record.index, record.previous) == (1, len(pool.log), INITIAL_HASH)
    assert record.time == "2026-11-21T12:00:00Z"
    assert (record.who, record.where) == (WHO, WHERE)
    assert record.what == "drain server=gamma on=True"
    assert record.before == "state up, drained False"
    assert record.after == "state draining, drained True"
    assert record.outcome == "done"


@pytest.mark.parametrize(
    ("command", "what", "before", "after", "outcome"),
    [
        (
            PreferLeader(BETA),
            "prefer leader server=beta",
            "leader by wish -",
            "leader by wish beta",
            "done",
        ),
        (RemoveServer(GAMMA), "remove server server=gamma", "state up", "state removing", "done"),
        (RemoveServer("delta"), "remove server server=delta", "", "", "refused not_found"),
        (
            AddServer(Member("delta", "http://d:1", "d:2")),
            "add server member=(name=delta api=http://d:1 peer=d:2)",
            "",
            "state joining, drained False",
            "done",
        ),
        (
            RecordRevocation("alpha-1-7", "1 of cad, ann@ws12"),
            "remove authorization id=alpha-1-7 holder=1 of cad, ann@ws12",
            "",
            "",
            "done",
        ),
    ],
    ids=lambda value: type(value).__name__,
)
def test_each_command_is_recorded_as_readable_text(command, what, before, after, outcome):
    pool = licensed(30)
    ask(pool, command)
    record = last(pool)
    assert (record.what, record.before, record.after) == (what, before, after)
    assert record.outcome == outcome


def test_an_installed_license_is_recorded_with_what_it_changed():
    pool = licensed(30)
    assert ask(pool, InstallLicense(license_file(2, code(50)))).effect is CommandEffect.DONE
    record = last(pool)
    assert record.what.startswith("install license license=number 2 of 1 codes (")
    assert record.before.startswith("license 1, sha256 ")
    assert record.before.endswith("entitled cad 30")
    assert record.after.endswith("entitled cad 50")
    assert ask(pool, InstallLicense(license_file(1, code(60)))).effect is CommandEffect.REFUSED
    assert (last(pool).before, last(pool).after) == ("", "")
    assert last(pool).outcome == "refused stale_sequence"


def test_a_changed_feature_is_recorded_with_the_numbers_that_differ():
    pool = licensed(30)
    ask(pool, AddAllocations(CAD, -6, ""))
    assert last(pool).what == "add allocations feature=cad count=-6"
    assert "retired 0" in last(pool).before
    assert "retired 6" in last(pool).after
    ask(pool, SetDistribution(CAD, ((ALPHA, 20), (BETA, 4))))
    assert last(pool).what == "set distribution feature=cad target=alpha:20^beta:4"
    assert "target alpha:20^beta:4" in last(pool).after
    assert "feature" not in last(pool).after


def test_a_command_that_no_administrator_asked_for_is_not_recorded():
    pool = licensed(30)
    pool.now(Drain(GAMMA, on=True))
    assert pool.state.audit == AuditTail()


@pytest.mark.parametrize(
    "command",
    [
        Audited("x", "y", Drain(GAMMA, on=True)),
        Borrow("b-1", CAD, ALPHA, 1, 1, BorrowReason.REQUEST, 0, False),
    ],
    ids=lambda command: type(command).__name__,
)
def test_an_administrator_can_neither_move_seats_nor_wrap_a_request_twice(command):
    pool = licensed(30)
    assert ask(pool, command) == STALE
    assert pool.state.audit.count == 0


def test_texts_and_records_are_bounded_whatever_a_server_proposes():
    pool = licensed(30)
    for n in range(MAX_RECENT_RECORDS + 10):
        ask(pool, RecordRevocation("i" * 5_000, "h" * 5_000), who=f"{n}" * 9_000, where="w" * 99)
    tail = pool.state.audit
    assert (tail.count, len(tail.recent)) == (MAX_RECENT_RECORDS + 10, MAX_RECENT_RECORDS)
    assert max(len(r.what) for r in tail.recent) == MAX_TEXT
    assert max(len(r.to_line()) for r in tail.recent) < 2_000
    assert [r.number for r in tail.records_after(MAX_RECENT_RECORDS + 7)] == [
        MAX_RECENT_RECORDS + 8,
        MAX_RECENT_RECORDS + 9,
        MAX_RECENT_RECORDS + 10,
    ]
    assert tail.records_after(0) == tail.recent
    assert tail.records_after(tail.count) == ()
    assert decode_state(encode_state(pool.state)) == pool.state


def test_a_chain_that_contradicts_itself_is_a_broken_invariant():
    pool = licensed(30)
    ask(pool, PreferLeader(BETA))
    ask(pool, PreferLeader(ALPHA))
    tail = pool.state.audit
    assert tail.find_inconsistency() is None
    assert replace(tail, count=3).find_inconsistency() is not None
    assert replace(tail, sha256=INITIAL_HASH).find_inconsistency() is not None
    assert replace(tail, recent=()).find_inconsistency() is not None
    forged = replace(tail.recent[-1], who="nobody")
    assert replace(tail, recent=(tail.recent[0], forged)).find_inconsistency() is not None


# Tampering with a file

ODD = st.text(max_size=30)


def lines(count: int, texts: tuple[str, ...] = ("Ann \u2028\n\u00e9",)) -> list[str]:
    """Return the lines of an intact hash chain of this length."""
    made = []
    previous = INITIAL_HASH
    for n in range(1, count + 1):
        text = texts[n % len(texts)]
        record = AuditRecord(
            n,
            10 * n,
            "2026-11-21T12:00:00Z",
            text,
            "10.0.0.7",
            f"drain {n}",
            "a",
            text,
            "done",
            previous,
        )
        made.append(record.to_line())
        previous = record.sha256
    return made


def faults(written: list[str]) -> list[str]:
    """Return the problems that verification finds in these lines."""
    found, records = [], []
    for text in written:
        try:
            read = parse_audit_line(text)
        except AuditLineError as fault:
            found.append(str(fault))
        else:
            assert isinstance(read, AuditRecord)
            records.append(read)
    return [*found, *find_chain_errors(records)]


@given(st.integers(1, 6), st.lists(ODD, min_size=1, max_size=3).map(tuple))
def test_an_intact_chain_is_valid(count, texts):
    written = lines(count, texts)
    assert faults(written) == []
    assert all("\n" not in line and line.isascii() for line in written)


@given(st.data())
def test_an_altered_removed_repeated_or_moved_line_is_detected(data):
    count = data.draw(st.integers(2, 6))
    written = lines(count)
    at = data.draw(st.integers(0, count - 1))
    kind = data.draw(st.sampled_from(["alter", "remove", "repeat", "swap", "rewrite"]))
    if kind == "alter":
        place = data.draw(st.integers(0, len(written[at]) - 1))
        new = data.draw(st.characters(codec="ascii", exclude_characters=written[at][place]))
        written[at] = written[at][:place] + new + written[at][place + 1 :]
    elif kind == "remove":
        # a missing last line cannot be detected from the file alone
        del written[min(at, count - 2)]
    elif kind == "repeat":
        written.insert(at, written[at])
    elif kind == "swap":
        other = (at + 1) % count
        written[at], written[other] = written[other], written[at]
    else:
        # Somebody who knows how the hashes are computed replaces a record.
        record = parse_audit_line(written[min(at, count - 2)])
        assert isinstance(record, AuditRecord)
        written[min(at, count - 2)] = replace(record, who="somebody else").to_line()
    assert faults(written)


def test_a_chain_may_begin_at_a_declared_record():
    written = [parse_audit_line(text) for text in lines(5)]
    records = [read for read in written if isinstance(read, AuditRecord)]
    assert list(find_chain_errors(records[2:])) == ["record 1 to 2 are missing before record 3"]
    assert list(find_chain_errors(records[2:], begin=3)) == []
    assert list(find_chain_errors(records[:2] + records[3:])) == [
        "record 3 is missing before record 4"
    ]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "{}",
        "[]",
        "null",
        "1",
        '{"gap":[0,1]}',
        '{"gap":[3,2]}',
        '{"gap":[1]}',
        '{"gap": [1,2]}',
        '{"number":1}',
        "[" * 100_000,
        "\ufffd",
    ],
    ids=lambda text: text[:12],
)
def test_other_text_is_refused(text):
    with pytest.raises(AuditLineError):
        parse_audit_line(text)


def test_a_gap_is_a_line_too():
    assert parse_audit_line(AuditGap(3, 9).to_line()) == AuditGap(3, 9)


def test_a_record_with_numbers_as_strings_is_refused():
    plain = json.loads(lines(1)[0])
    with pytest.raises(AuditLineError):
        parse_audit_line(json.dumps(plain | {"number": "1"}, separators=(",", ":")))
