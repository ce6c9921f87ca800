"""The keys that the Paddle receiver leaves, and what it tells the vendor, in virtual time."""

import sqlite3
import time
from collections import Counter
from contextlib import closing, suppress
from datetime import datetime

import pytest
from support.external.paddle import API_KEY_ID, DAY_S, START_S, History, at, build_id, item
from support.external.paddle_histories import build_histories, month, renew, sign_up
from support.real.paddle_receiver import World

from licraft.activation.sales import OrderTerms

pytestmark = pytest.mark.gate
HOUR_S = 3600


@pytest.fixture
def world(tmp_path, monkeypatch):
    with closing(World(tmp_path, monkeypatch)) as world:
        world.start()
        yield world


def find_time_s(event):
    return datetime.fromisoformat(event["occurred_at"]).timestamp()


def list_events(world, histories):
    """Return the events that have webhooks, as they happen, and set the clock before them."""
    for history in histories:
        world.paddle.apply(*history.events[: history.unseen])
    events = sorted((e for h in histories for e in h.events[h.unseen :]), key=find_time_s)
    world.now_s = find_time_s(events[0])
    return events


def check_keys(world, histories):
    assert {h.name: world.read_keys(h) for h in histories} == {h.name: h.keys for h in histories}
    mailed = Counter(world.list_mailed_keys())
    sales = [sale for each in histories for sale in world.read_sales(each).values()]
    assert {mailed[each["key"]] for each in sales if world.receiver.is_valid(each)} == {1}
    assert set(mailed.values()) == {1}
    assert world.receiver.describe_problems() == ""


def check_that_a_daily_run_changes_nothing(world, **settings):
    before = world.dump_service(), len(world.mails)
    world.start(**settings)
    world.run_daily()
    assert (world.dump_service(), len(world.mails)) == before


@pytest.mark.sweep(2)
@pytest.mark.parametrize(
    "delivery", ["in order", "reversed", "doubled", "lost", "lag", "half lost"]
)
def test_each_history_leaves_the_right_keys(world, delivery):
    histories = build_histories()
    events = list_events(world, histories)
    world.paddle.limit_every, world.paddle.page_limit = 150, 30
    for number, event in enumerate(events):
        world.wait(find_time_s(event) - world.now_s)
        if delivery == "lag":  # The webhook is earlier than the API.
            world.receiver.queue_hint(event)
            world.wait()
        if delivery in ("reversed", "lost", "lag") or (delivery == "half lost" and number % 2):
            world.paddle.apply(event)
        else:
            world.send(event)
        if delivery == "doubled":
            world.receiver.queue_hint(event)
            world.receiver.queue_hint(events[number // 2])
    world.wait_until(0)
    for event in reversed(events) if delivery == "reversed" else ():
        world.receiver.queue_hint(event)
        world.wait()
    if "lost" in delivery:
        world.run_daily()
    check_keys(world, histories)
    assert world.paddle.blocked_until_s > 0
    assert world.paddle.early_requests == 0
    check_that_a_daily_run_changes_nothing(world)


def run_release_1_2(world, events):
    """Deliver events to the receiver of 1.2, and let it send its mail."""
    old = world.load("1.2")
    old.DB.execute("PRAGMA synchronous = OFF")
    for event in events:
        world.now_s = max(world.now_s, find_time_s(event))
        world.paddle.apply(event)
        with suppress(OSError, TypeError):  # It fails on a misspelled product, and on null items.
            old.apply(event)
    old.time.sleep = lambda _: 1 / 0
    with suppress(ZeroDivisionError):
        old.send_keys()
    old.DB.close()


@pytest.mark.sweep(1)
@pytest.mark.parametrize("upgrade_day", [0, -4, -12])
def test_the_keys_and_the_database_of_1_2_are_taken_over(world, upgrade_day):
    histories = build_histories()
    events = list_events(world, histories)
    count = sum(find_time_s(each) < START_S + upgrade_day * DAY_S for each in events)
    world.stop()
    (world.directory / "receiver.db").unlink()
    run_release_1_2(world, events[:count])
    sold = {name: s["key"] for each in histories for name, s in world.read_sales(each).items()}
    with closing(sqlite3.connect(world.directory / "receiver.db")) as db:
        rows = {table: set(db.execute(f"SELECT * FROM {table}")) for table in ("mail", "payments")}
    assert len(sold) > 30
    assert all(rows.values())
    world.start()
    world.run_daily()
    for event in events[count:]:
        world.wait(find_time_s(event) - world.now_s)
        world.send(event)
    world.wait_until(0)
    check_keys(world, histories)
    now = {name: s["key"] for each in histories for name, s in world.read_sales(each).items()}
    assert sold.items() <= now.items()
    added = {h.name for h in histories if f"{h.id}+2" in now.keys() - sold.keys() and h.id in sold}
    assert all(name.startswith(("another feature", "added product")) for name in added)
    assert all(rows[table] <= set(world.receiver.sql(f"SELECT * FROM {table}")) for table in rows)
    check_that_a_daily_run_changes_nothing(world)


@pytest.mark.parametrize("release", ["1.2", "today"])
def test_what_the_vendor_did_by_hand_stays(world, release):
    refunded, won, reduced, revived = (
        History(n).bill(1, -30, [item(quantity=5)]) for n in range(4)
    )
    won.adjust(1, -25, "chargeback").adjust(1, -24, "chargeback_reverse")
    revived.adjust(1, -25)
    canceled, granted, period = (sign_up(History(n), (-30, -5), [month()]) for n in range(4, 7))
    histories = refunded, won, reduced, revived, canceled, granted, period
    events = list_events(world, histories)
    if release == "1.2":
        run_release_1_2(world, events)
    else:
        world.send(*events)
    world.wait_until(-20)
    world.desk.refund(refunded.bill_id(1))
    world.desk.refund(won.bill_id(1))
    world.desk.refund(period.bill_id(1) if release == "1.2" else period.id)
    world.desk.sell("fewer", OrderTerms(machines=2, renews=reduced.bill_id(1)))
    world.desk.sell("goodwill", OrderTerms(renews=revived.bill_id(1)))
    world.desk.sell("more", OrderTerms("cad-pro", 3, at(100)[:10], granted.id))
    world.desk.cancel(canceled.id)
    expected = [[], [], [("cad", 2, None)], [("cad", 5, None)], [], [("cad-pro", 3, 100)], []]
    world.run_daily()
    assert [world.read_keys(each) for each in histories] == expected
    check_that_a_daily_run_changes_nothing(world)
    world.wait_until(-4)
    for each in (canceled, granted, period):
        world.send(*renew(each, 2, (-5, 25)).events[2:])
    if release == "1.2":  # Only one period was refunded, and the customer has paid for the next.
        expected[-1] = [("cad", 1, 25)]
    assert [world.read_keys(each) for each in histories] == expected
    check_that_a_daily_run_changes_nothing(world)


def test_a_refund_ends_a_key_that_the_vendor_has_sold_by_hand(world):
    history = History(1).bill(1, -9, [item()]).adjust(1, -1)
    world.desk.sell(history.bill_id(1), OrderTerms("cad"))
    world.paddle.apply(*history.events)
    world.run_daily()
    assert world.read_keys(history) == []
    check_that_a_daily_run_changes_nothing(world)


@pytest.mark.parametrize("data", [True, None])
def test_the_keys_of_1_1_are_taken_over(world, data):
    monthly = sign_up(History(1), (-40, -10), [month(data=data)])
    bought, won, refunded = (History(n).bill(1, -30, [item(data=data)]) for n in (2, 3, 4))
    won.adjust(1, -20, "chargeback")
    histories = monthly, bought, won, refunded
    (world.vendor.directory / "cad-pro.code").unlink()  # That receiver names no product.
    (world.vendor.directory / "cam.code").unlink()
    old = world.load("1.1")
    for event in list_events(world, histories):
        world.now_s = find_time_s(event)
        world.paddle.apply(event)
        old.apply(event)
    world.now_s = START_S
    world.start(SELL_SINCE=at(-1)[:10])
    world.send(*renew(monthly, 2, (-10, 20), [month(data=data)]).events[2:])
    world.send(
        won.adjust(1, -2, "chargeback_reverse").events[-1], refunded.adjust(1, -2).events[-1]
    )
    world.run_daily()
    lifetime = [("cad", 1, None)]
    assert [world.read_keys(each) for each in histories] == [
        [("cad", 1, 20)],
        lifetime,
        lifetime,
        [],
    ]
    assert len(world.store.list_sales()) == 4
    assert [mail["To"] for mail in world.mails] == [monthly.address]
    check_that_a_daily_run_changes_nothing(world, SELL_SINCE=at(-1)[:10])


def test_each_product_keeps_its_key_also_after_a_restore(world):
    history = History(1)
    world.vendor.back_up()

    def change(*products):
        world.send(history.subscribe(-9, (-9, 9), [month(each) for each in products]).events[-1])
        return {
            s["product"]: s["key"] for s in world.read_sales(history).values() if not s["canceled"]
        }

    cad, cam = change("cad")["cad"], change("cam")["cam"]
    assert change("cam", "cad-pro") == {"cad-pro": cad, "cam": cam}
    assert change("cam") == {"cam": cam}
    world.restore_service()
    world.run_daily()
    assert [each["key"] for each in world.read_sales(history).values()] == [cam]
    assert change("cad-pro", "cam") == {"cad-pro": cad, "cam": cam}
    assert world.list_mailed_keys() == [cad, cam]


def test_a_sale_that_a_ticket_has_recovered_after_a_restore_follows_paddle(world):
    refunded = History(1).bill(1, -9, [item()])
    monthly = sign_up(History(2), (-9, 21), [month(quantity=2)])
    world.vendor.back_up()
    world.send(*refunded.events, *monthly.events)
    world.vendor.ahead_s = world.now_s - time.time()
    sales = world.read_sales(refunded) | world.read_sales(monthly)
    tickets = [world.vendor.activate(each["key"], "a") for each in sales.values()]
    world.restore_service()
    assert [world.vendor.renew(each).feature for each in tickets] == ["cad", "cad"]
    world.paddle.apply(refunded.adjust(1, -1).events[-1], monthly.subscribe(-1, (-9, 5)).events[-1])
    world.wait(600)
    world.run_daily()
    assert "was canceled" in world.vendor.renew(tickets[0])
    assert world.read_keys(monthly) == [("cad", 2, 5)]
    check_that_a_daily_run_changes_nothing(world)


def test_a_lost_setting_ends_no_key(world):
    bought = History(1).bill(1, -9, [item(), item("a", data=None)])
    monthly = sign_up(History(2), (-9, 21), [month("b", data=None)])
    world.start(PADDLE_PRODUCTS=f"{build_id('pri', 'a', None)}=cam {build_id('pro', 'b')}=cam")
    world.send(*bought.events, *monthly.events)
    assert [len(world.read_keys(each)) for each in (bought, monthly)] == [2, 1]
    check_that_a_daily_run_changes_nothing(world, PADDLE_PRODUCTS="")
    world.send(bought.adjust(1, -1).events[-1], monthly.subscribe(-1, status="canceled").events[-1])
    assert world.read_keys(bought) == world.read_keys(monthly) == []


def test_a_key_without_the_permission_for_adjustments_sells_nothing(world):
    world.paddle.forbidden.add("adjustments")
    world.send(*History(1).bill(1, -9, [item()]).adjust(1, -8).events)
    assert world.store.list_sales() == []
    assert "adjustments?per_page=1 returned 403" in world.receiver.describe_problems()


def test_a_dry_run_shows_the_first_run_and_old_purchases_get_no_key(world):
    old, new = History(1).bill(1, -900, [item()]), History(2).bill(1, -9, [item(), item("cam")])
    monthly, ended = (sign_up(History(n), (-9, 21), [month()]) for n in (3, 4))
    world.send(*ended.events)
    world.wait(600)
    world.paddle.apply(*old.events, *new.events, *monthly.events)
    world.paddle.apply(ended.subscribe(-1, status="canceled").events[-1])
    before = world.dump_service(), list(world.receiver.db.iterdump()), len(world.mails)
    world.lines.clear()
    assert world.run_command("--dry-run", SELL_SINCE=at(-30)[:10]) == 0
    assert (world.dump_service(), list(world.receiver.db.iterdump()), len(world.mails)) == before
    *announced, _ = world.lines
    world.lines.clear()
    world.start(SELL_SINCE=at(-30)[:10])
    world.run_daily()
    done = [each for each in world.lines if "mailed" not in each]
    assert sorted(each for each in announced if "mail" not in each) == sorted(done)
    assert sum("mail its key" in each for each in announced) == len(world.mails) - 1 == 3
    assert len(done) == 4
    assert world.read_sales(old) == {}


def test_the_daily_run_repeats_and_stays_below_the_rate_limit(world):
    for number in range(130):
        world.paddle.apply(*History(number).subscribe(-9, None, [month()], "canceled").events)
    world.paddle.page_limit = 50
    world.receiver.queue(world.receiver.DAILY_RUN)
    world.wait(HOUR_S)
    times = world.paddle.request_times
    assert len(times) > 260
    assert all(later - earlier > 60 for earlier, later in zip(times, times[240:], strict=False))
    world.paddle.entities.clear()
    world.paddle.apply(*History("lost").bill(1, 0, [item()]).events)
    world.wait(DAY_S - 2 * HOUR_S)
    assert world.mails == []
    world.wait(2 * HOUR_S)
    assert len(world.list_mailed_keys()) == 1


def test_a_hint_during_a_read_is_not_lost(world):
    history = History(1).bill(1, -1, [item()]).adjust(1, -1)
    world.paddle.apply(history.events[0])

    def refund_meanwhile(line):
        world.paddle.apply(history.events[1])
        world.receiver.queue_hint(history.events[1])

    world.receiver.log = refund_meanwhile
    world.receiver.queue(history.bill_id(1))
    world.wait()
    assert world.read_keys(history) == []
    assert world.mails == []


def test_the_vendor_is_warned_before_the_api_key_expires(world):
    world.paddle.key_expires_at = at(15.5)
    world.receiver.queue(world.receiver.DAILY_RUN)
    world.wait_until(1.9)
    assert world.mails == []
    world.wait_until(2.1)
    assert [f"expires on {at(15.5)[:10]}" in each for each in world.list_alerts()] == [True]
    world.paddle.key_expires_at = None
    world.wait(600)
    assert world.receiver.describe_problems() == ""
    world.paddle.key_expires_at = at(9)
    world.receiver.queue_hint({"event_type": "api_key.expiring", "data": {"id": API_KEY_ID}})
    world.wait()
    assert "expires on" in world.receiver.describe_problems()


@pytest.mark.parametrize("reason", ["returned 403", "is unreachable", "returned 429"])
def test_a_sale_that_is_stuck_for_an_hour_is_reported_daily_and_heals(world, reason):
    def fail(is_failing):
        world.paddle.key_expires_at = at(-1) if is_failing and "403" in reason else None
        world.paddle.limit_every = int(is_failing and "429" in reason)
        world.is_service_down = is_failing and "unreachable" in reason

    history = History(1).bill(1, 0, [item()])
    fail(True)
    world.send(*history.events)
    assert reason in world.receiver.describe_problems()
    world.wait(HOUR_S / 2)
    world.start()
    world.wait(HOUR_S / 3)
    assert world.mails == []
    world.wait(HOUR_S / 3)
    (alert,) = world.list_alerts()
    assert history.bill_id(1) in alert
    assert reason in alert
    world.wait(DAY_S)
    assert len(world.list_alerts()) == 2
    fail(False)
    world.wait(600)
    assert world.receiver.describe_problems() == ""
    assert len(world.list_mailed_keys()) == 1


def test_a_misspelled_product_holds_back_no_other_key_and_can_be_corrected(world):
    history = History(1).bill(1, -1, [item("wrong", data={"product": "CAD Pro"}), item("cam")])
    world.send(*history.events)
    assert len(world.list_mailed_keys()) == 1
    assert "no product CAD Pro" in world.receiver.describe_problems()
    world.start(PADDLE_PRODUCTS=f"{build_id('pro', 'wrong')}=cad-pro")
    world.wait(600)
    assert world.read_keys(history) == [("cad-pro", 1, None), ("cam", 1, None)]
    assert len(world.list_mailed_keys()) == 2
    assert world.receiver.describe_problems() == ""


def test_an_id_that_paddle_does_not_know_is_no_problem(world):
    for event in sign_up(History(1), (-9, 21), [month()]).events:
        world.receiver.queue_hint(event)
    world.wait(2 * HOUR_S)
    assert (world.mails, world.receiver.sql("SELECT * FROM tasks")) == ([], [])


def test_a_stuck_mail_is_reported_and_only_the_current_key_is_sent(world):
    replaced, refunded = (History(n).bill(1, -1, [item()]) for n in (1, 2))
    world.paddle.forbidden.add("customers")
    world.send(*replaced.events, *refunded.events)
    world.wait(HOUR_S + 60)
    (alert,) = world.list_alerts()
    assert f"the mail of {replaced.bill_id(1)}" in alert
    world.desk.replace_key(replaced.bill_id(1))
    world.send(refunded.adjust(1, 0).events[-1])
    world.paddle.forbidden.clear()
    world.wait(600)
    assert world.list_mailed_keys() == [each["key"] for each in world.read_sales(replaced).values()]
    assert world.receiver.describe_problems() == ""
    check_that_a_daily_run_changes_nothing(world)


def test_a_buyers_sales_are_found_and_mailed_again(world, capsys):
    history = sign_up(History(1), (-9, 21), [month()]).bill(2, -5, [item("cam")])
    history.bill(3, -5, [item()]).adjust(3, -4)
    world.send(*history.events, *History(2).bill(1, -1, [item()]).events)
    customer = world.paddle.entities[history.customer]
    customer |= {"email": "ann+cad@example.com", "status": "archived"}
    world.mails.clear()
    capsys.readouterr()
    assert world.run_command("--find", "ann+") == 0
    assert sorted(line.split()[:4] for line in capsys.readouterr().out.splitlines()) == sorted(
        [
            [history.id, "cad", "1", at(21)[:10]],
            [history.bill_id(2), "cam", "1", "never"],
            [history.bill_id(3), "cad", "1", "canceled"],
        ]
    )
    assert world.run_command("--resend", "ann+") == "ann+ has no valid key"
    assert world.run_command("--resend", " ") == 2
    assert world.mails == []
    assert world.run_command("--resend", customer["email"]) == 0
    valid = [each["key"] for each in world.read_sales(history).values() if not each["canceled"]]
    assert sorted(world.list_mailed_keys()) == sorted(valid)
    assert {mail["To"] for mail in world.mails} == {customer["email"]}
