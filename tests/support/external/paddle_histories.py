"""What can happen to a customer of Paddle, and the keys that must work afterwards."""

from support.external.paddle import History, item

RENEWAL, UPDATE = "subscription_recurring", "subscription_update"


def month(product="cad", quantity=1, **options):
    return item(product, quantity, "month", **options)


def year(product="cad", quantity=1, **options):
    return item(product, quantity, "year", **options)


def sign_up(history, days, items, status="active"):
    history.subscribe(days[0], days, items, status)
    return history.bill(1, days[0], items, days, cents=10_000 * (status == "active"))


def renew(history, number, days, items=None, status="completed"):
    history.subscribe(days[0], days).bill(
        number, days[0], items or [month()], days, RENEWAL, "billed"
    )
    history.mark(number, days[0], status)
    return history.subscribe(days[0], status=status) if status == "past_due" else history


def build_histories():
    """Each has `keys`: the product, machines and last day of those that work on day 0."""
    histories = []

    def case(name, *keys):
        histories.append(History(name))
        histories[-1].keys = sorted(keys)
        return histories[-1]

    def start(name, days, items, *keys, status="active"):
        return sign_up(case(name, *keys), days, items, status)

    def buy(name, *keys, items=None, **options):
        return case(name, *keys).bill(1, -9, items or [item()], **options)

    m, y, lifetime, training = [month()], [year()], ("cad", 1, None), item("training", data=None)

    # Purchases.
    buy("bought", ("cad", 3, None), items=[item(quantity=2), item("b", data={"product": "cad"})])
    buy("free with a coupon", lifetime, cents=0)
    buy("no license", items=[training]).adjust(1, -8)
    buy(
        "misspelled product",
        ("cad-pro", 1, None),
        items=[item("typo", data={"product": "CAD Pro"})],
    )
    buy("invoice not paid yet", origin="api", status="billed")
    buy("invoice written off", origin="api", status="billed").adjust(1, -2, "credit").mark(
        1, -2, "completed"
    )
    h = buy("invoice partly credited", lifetime, origin="api", status="billed")
    h.adjust(1, -5, "credit", lines=[0], cents=4000).mark(1, -2, "completed")
    basket = [training, item(), item("cam", 2)]
    buy("basket", lifetime, ("cam", 2, None), items=basket).adjust(1, -8, lines=[0])
    buy("basket partly refunded", lifetime, items=basket).adjust(1, -8, lines=[0, 2])
    buy("basket refunded", items=basket).adjust(1, -8)
    h = buy("not refunded", lifetime).adjust(1, -8, lines=[0], cents=4000)
    h.adjust(1, -7, status="pending_approval").adjust(1, -6, status="rejected")
    buy("refunded in two parts").adjust(1, -8, lines=[0], cents=4000).adjust(
        1, -7, lines=[0], cents=6000
    )
    h = buy("refund without items").adjust(1, -8)
    h.events[-1]["data"]["items"] = None  # The schema allows that for the type `full`.
    buy("chargeback").adjust(1, -8, "chargeback")
    buy("chargeback warning").adjust(1, -8, "chargeback_warning")
    h = buy("chargeback won", lifetime).adjust(1, -8, "chargeback")
    h.adjust(1, -1, "chargeback_reverse").adjust(1, -1, "chargeback", "reversed")
    h = buy("warning reversed", lifetime).adjust(1, -8, "chargeback_warning")
    h.adjust(1, -2, "chargeback_warning_reverse")
    h = buy("refunded, and chargeback won").adjust(1, -8, "chargeback").adjust(1, -7)
    h.adjust(1, -2, "chargeback_reverse").adjust(1, -2, "chargeback", "reversed")

    # Periods. The service has three grace days.
    start("three seats", (-20, 10), [month(quantity=3, owner="product")], ("cad", 3, 10))
    start("too many seats", (-20, 10), [month(quantity=1200)], ("cad", 1000, 10))
    renew(start("renewed", (-35, -5), m, ("cad", 1, 25)), 2, (-5, 25))
    renew(case("imported", ("cad", 1, 29)).subscribe(-20, (-31, -1), m), 2, (-1, 29))
    h = start("trial extended", (-20, -6), m, ("cad", 1, 8), status="trialing")
    h.subscribe(-7, (-20, 8), status="trialing")
    start("date moved later", (-20, 10), m, ("cad", 1, 20)).subscribe(-5, (-20, 20))
    start("date moved earlier", (-20, 10), m, ("cad", 1, 3)).subscribe(-5, (-20, 3))
    start("paused", (-20, 10), m).subscribe(-7, status="paused")
    h = start("resumed", (-20, 345), y, ("cad", 1, 345)).subscribe(-9, status="paused")
    h.subscribe(-1, (-20, 345))
    start("canceled", (-20, 10), m).subscribe(-1, status="canceled")
    h = start("new card", (-20, 10), m, ("cad", 1, 10))
    h.bill(2, -5, m, (-5, -5), "subscription_payment_method_change", cents=0)
    h = start("with a lifetime item", (-20, 10), m, ("cad", 1, 10), ("cam", 1, None))
    h.bill(2, -5, [item("cam")], None, "subscription_charge")

    # Overdue payments.
    renew(start("past due", (-39, -9), m), 2, (-9, 21), status="past_due")
    renew(start("past due, in grace", (-31, -1), m, ("cad", 1, -1)), 2, (-1, 29), status="past_due")
    h = case("imported, past due", ("cad", 1, -1)).subscribe(-20, (-31, -1), m)
    renew(h, 2, (-1, 29), status="past_due")
    h = renew(start("paid late", (-39, -9), m, ("cad", 1, 21)), 2, (-9, 21), status="past_due")
    h.mark(2, -2, "completed").subscribe(-2)
    h = start("free month, past due", (-61, -31), m, ("cad", 1, -1)).subscribe(-40, (-61, -1))
    renew(h, 2, (-1, 29), status="past_due")
    h = start("longer trial, past due", (-20, -10), m, ("cad", 1, -1), status="trialing")
    renew(h.subscribe(-11, (-20, -1), status="trialing"), 2, (-1, 29), status="past_due")
    h = start("two pages of bills", (-1051, -1021), m, ("cad", 1, -1))
    for number in range(2, 36):
        days = -1081 + 30 * number, -1051 + 30 * number
        h.subscribe(days[0], days).bill(number, days[0], m, days, RENEWAL)
    h.unseen = len(h.events)
    renew(h, 36, (-1, 29), status="past_due")
    for name in ("overdue extra seat", "overdue extra seat, imported"):
        h = case(name, ("cad", 2, 265)).subscribe(-100, (-100, 265), y)
        if "imported" not in name:
            h.bill(1, -100, y, (-100, 265), RENEWAL)
        h.unseen = len(h.events)
        h.subscribe(-30, items=[year(quantity=2)])
        h.bill(2, -30, [year(prorated=(-30, 265))], (-30, 265), UPDATE, "billed")
        h.mark(2, -1, "past_due").subscribe(-1, status="past_due")

    # Invoices. The vendor chooses the first one's period, or gives it none.
    def invoice(name, days, items, *keys):
        return (
            case(name, *keys)
            .bill(1, -20, items, days, "api", "billed")
            .subscribe(-20, (-20, 345), items)
        )

    invoice("open invoice", (-20, 345), y, ("cad", 1, 345))
    invoice("canceled invoice", (-20, 345), [year(quantity=20)]).mark(1, -9, "canceled")
    invoice("canceled invoice without a period", None, y).mark(1, -9, "canceled")
    invoice("canceled invoice with a later period", (-15, 350), y).mark(1, -9, "canceled")
    invoice("first invoice overdue", (-20, 345), y).mark(1, -1, "past_due").subscribe(
        -1, status="past_due"
    )
    h = invoice(
        "paid after a change",
        (-20, 345),
        [year(quantity=5), year("cad-pro", 2)],
        ("cad-pro", 7, 345),
    )
    h.subscribe(-15, items=[year("cad-pro", 7)]).mark(1, -2, "completed")
    h = case("invoices never paid").bill(1, -40, m, (-40, -10), "api", "billed")
    h.subscribe(-40, (-40, -10), m).mark(1, -11, "past_due").subscribe(-11, status="past_due")
    h.subscribe(-10, (-10, 20), status="past_due").bill(2, -10, m, (-10, 20), RENEWAL, "billed")
    h = renew(start("year written off", (-400, -35), y), 2, (-35, 330), y, "past_due")
    h.subscribe(-3, status="canceled").adjust(2, -2, "credit").mark(2, -2, "completed")

    # Refunded periods.
    start("only payment refunded", (-20, 10), m).adjust(1, -3)
    start("date moved, refunded", (-20, 10), m).subscribe(-5, (-20, 15)).adjust(1, -3)
    renew(start("renewal refunded", (-39, -9), m), 2, (-9, 21)).adjust(2, -3)
    renew(start("refunded, renewed", (-39, -9), m, ("cad", 1, 21)).adjust(1, -30), 2, (-9, 21))
    renew(start("old period refunded", (-39, -9), m, ("cad", 1, 21)), 2, (-9, 21)).adjust(1, -3)
    renew(start("refunded, past due", (-31, -1), m).adjust(1, -9), 2, (-1, 29), status="past_due")
    h = start("period's chargeback won", (-20, 10), m, ("cad", 1, 10)).adjust(1, -9, "chargeback")
    h.adjust(1, -2, "chargeback", "reversed").adjust(1, -2, "chargeback_reverse")
    start("one line refunded", (-20, 10), [month(), month("cam", 2)], ("cad", 1, 10)).adjust(
        1, -2, lines=[1]
    )
    late = [month(), month(quantity=4, prorated=(-20, -9))]
    renew(start("late charge refunded", (-39, -9), m, ("cad", 1, 21)), 2, (-9, 21), late).adjust(
        2, -3, lines=[1]
    )
    renew(start("all but a late charge refunded", (-39, -9), m), 2, (-9, 21), late).adjust(
        2, -3, lines=[0]
    )

    # Changes.
    start("fewer seats", (-20, 10), [month(quantity=5)], ("cad", 1, 10)).subscribe(-5, items=m)
    start("another feature", (-20, 10), m, ("cam", 1, 10)).subscribe(-5, items=[month("cam")])
    start("another feature, refunded", (-20, 10), m).subscribe(-5, items=[month("cam")]).adjust(
        1, -2
    )
    h = start("new cycle refunded", (-20, 10), m, ("cad-pro", 1, 10))
    h.bill(
        2,
        -10,
        [year("cad-pro", prorated=(-10, 355)), month(quantity=-1, prorated=(-10, 10))],
        (-10, 355),
        UPDATE,
    )
    h.subscribe(-10, (-10, 355), [year("cad-pro")]).adjust(2, -5)

    def change(history, number, day, items, **differences):
        lines = [year(p.replace("_", "-"), n, prorated=(day, 345)) for p, n in differences.items()]
        return history.subscribe(day, items=items).bill(number, day, lines, (day, 345), UPDATE)

    h = start("downgrade, chargeback", (-20, 345), [year("cad-pro")])
    change(h, 2, -15, y, cad=1, cad_pro=-1).adjust(1, -5, "chargeback")
    h = start("added seat, first ten refunded", (-20, 345), [year(quantity=10)])
    change(h, 2, -15, [year(quantity=11)], cad=1).adjust(1, -5)
    change(
        start("added seats", (-20, 345), y, ("cad", 100, 345)), 2, -15, [year(quantity=100)], cad=99
    )
    h = start("added seats, chargeback", (-20, 345), y, ("cad", 1, 345))
    change(h, 2, -15, [year(quantity=100)], cad=99).adjust(2, -5, "chargeback")
    h = start("added seats, refunded and removed", (-20, 345), y, ("cad", 5, 345))
    change(h, 2, -15, [year(quantity=100)], cad=99).adjust(2, -14).subscribe(-14, items=y)
    change(h, 3, -5, [year(quantity=5)], cad=4)
    h = start("added product, chargeback", (-20, 345), y, ("cad", 1, 345))
    change(h, 2, -15, [year(), year("cam")], cam=1).adjust(2, -5, "chargeback")

    # The manual lists these as limits. Each favors the customer.
    h = start("limit: upgrade charged back", (-20, 345), y, ("cad-pro", 1, 345))
    change(h, 2, -15, [year("cad-pro")], cad_pro=1, cad=-1).adjust(2, -5, "chargeback")
    h = start("limit: paid from a charged-back credit", (-20, 345), y, ("cad", 1, 15))
    h.subscribe(-15, (-15, 15), m)
    h.bill(
        2,
        -15,
        [month(prorated=(-15, 15)), year(quantity=-1, prorated=(-15, 345))],
        (-15, 15),
        UPDATE,
    )
    h.adjust(1, -5, "chargeback")
    h = start("limit: part of a line refunded", (-20, 345), [year(quantity=5)], ("cad", 5, 345))
    h.adjust(1, -5, lines=[0], cents=30_000)
    return histories
