"""`licraft report` on a log with products: what it recommends, and its formats and filters."""

import csv
import io
import json
import time
from dataclasses import replace
from datetime import date

import pytest
from click.testing import CliRunner
from support.real.synthetic_usage import FORMULA, product_days

from licraft.cli.main import cli
from licraft.cli.report import past_checkouts, usage_logs
from licraft.reports.model.recommendations import PeriodDemand, recommend_purchase
from licraft.schema.usage_report import ProductUsage
from licraft.server.usage.log_files import UsageFiles

OCTOBER = ("--from", "2026-10-01", "--to", "2026-10-31")
LICENSE = {"units": 100}
UNUSED = {"paint": ["units"]}
"""The only product that is still in the license. Nobody has used it."""


@pytest.fixture
def report(tmp_path, monkeypatch):
    """Run `licraft report` on October's log, as if it came from a pool with 100 units."""
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    UsageFiles(tmp_path / "usage").append(list(product_days(date(2026, 10, 1), 32)))
    load = usage_logs.load_logs_from_directories

    def load_with_license(folders, **options):
        return replace(load(folders, **options), seats=LICENSE, licensed=LICENSE, paid_with=UNUSED)

    for module in (usage_logs, past_checkouts):
        monkeypatch.setattr(module, "load_logs_from_directories", load_with_license)

    def run(command, *options):
        result = CliRunner().invoke(cli, ["report", command, "--dir", str(tmp_path), *options])
        assert result.exit_code == 0, result.output
        return result.stdout

    yield run
    monkeypatch.undo()
    time.tzset()


def read_csv(text):
    return list(csv.DictReader(io.StringIO(text)))


def cells(text):
    return [line.split() for line in text.splitlines()]


def test_the_report_says_how_many_units_to_buy_and_which_product_needs_them(report):
    advice = "you have 100 units; 123 would have been enough in October 2026: buy 23 for sim"
    cap = "its cap held up 31 requests; more units do not help, so ask the vendor for a higher cap"
    text, html = report("usage", *OCTOBER), report("usage", *OCTOBER, "--html")
    assert f"units: {advice}\nmesh: {cap}\n" in text
    assert "Denied: 31 (cap reached), 31 (no seats)" in text
    assert f"<b>units</b>: {advice}<li><b>mesh</b>: {cap}" in html
    assert "<td class=name>sim</td><td>50</td><td>50</td><td>6,200.0</td>" in html
    assert "<img" not in html
    rows = list(map(" ".join, cells(text)))
    assert "units sim 50 50 6200.0 62 0 31 0 775" in rows
    assert "units mesh 42 42 2604.0 62 0 31 31 0" in rows


def test_csv_and_json_count_every_unit_once(report):
    (use,) = json.loads(report("usage", *OCTOBER, "--json"))["features"]
    (row,) = read_csv(report("usage", *OCTOBER, "--csv"))
    assert (use["needed_for"], row["needed_for"], row["buy"]) == (["sim"], "sim", "23")
    assert row["unit_hours_by_product"].startswith("sim: 6200.0, mesh: 2604.0, ")
    assert sum(product["at_peak"] for product in use["products"]) == use["peak"] == 98
    for by, column in (("product", "unit_hours"), ("user", "seat_hours"), ("host", "seat_hours")):
        rows = read_csv(report("usage", *OCTOBER, "--csv", "--by", by))
        assert sum(float(each[column]) for each in rows) == use["seat_hours"]
        assert sum(int(each["requests"]) for each in rows) == use["requests"] == 5 * 31
        assert {each["product"] for each in rows} == {"sim", "mesh", f"'{FORMULA}"}


@pytest.mark.parametrize("by", ["user", "hour", "month"])
def test_a_report_on_a_product_has_its_feature_and_only_its_own_rows(report, by):
    found = json.loads(report("usage", *OCTOBER, "--feature", "mesh", "--by", by, "--json"))
    (use,) = found["features"]
    assert (use["feature"], use["buy"], use["needed_for"]) == ("units", 23, ["sim"])
    assert [row["product"] for row in use["products"]] == ["mesh"]
    assert {share["product"] for share in found["shares"]} == {"mesh"}
    assert sum(share["seat_hours"] for share in found["shares"]) == 2604.0
    assert sum(share["denied"] for share in found["shares"]) == 31
    shown = cells(report("usage", *OCTOBER, "--feature", "mesh", "--by", by))
    assert ["FEATURE", by.upper(), "PRODUCT"] in [line[:3] for line in shown]


def test_a_licensed_product_that_nobody_has_used_is_not_unknown(report):
    found = json.loads(report("usage", "--feature", "paint", "--by", "month", "--json"))
    (use,) = found["features"]
    assert [(row["product"], row["requests"]) for row in use["products"]] == [("paint", 0)]
    assert {(share["product"], share["requests"]) for share in found["shares"]} == {("paint", 0)}
    assert report("checkouts", "--feature", "paint").startswith("No checkouts")


def test_checkouts_show_user_product_and_units_and_are_selected_by_either_name(report):
    def held(at, *options):
        rows = read_csv(report("checkouts", "--at", f"2026-10-05 {at}", "--csv", *options))
        return [(row["user"], row["product"][:4], int(row["seats"])) for row in rows]

    mesh = [("ann", "mesh", 21), ("bob", "mesh", 21)]
    assert held("10:00", "--feature", "mesh") == mesh
    assert held("10:00", "--feature", "units") == held("10:00")
    assert sum(units for _, _, units in held("10:00")) == 98
    assert held("10:00", "--user", "ann") == [mesh[0], ("ann", "'=HY", 6)]
    assert held("12:00", "--user", "ann") == [("ann", "'=HY", 0)]
    text = report("checkouts", "--from", "2026-10-05", "--to", "2026-10-05")
    assert ["units", "25", "sim", "(4", "seats)", "cid"] in [line[:6] for line in cells(text)]
    assert text.count("repriced, 3.0 units on average") == 1


@pytest.mark.parametrize(
    ("unmet", "at_peak", "purpose"),
    [
        ({"sim": 20, "mesh": 80}, {}, "mesh (80% of the unmet demand) and sim (20%)"),
        ({"": 5}, {"sim": 100}, "direct checkouts"),
        ({}, {"sim": 75, "mesh": 25}, "sim (75% of the peak) and mesh (25%)"),
        (
            {"a": 900, "b": 97, "c": 2, "d": 1},
            {},
            "a (90% of the unmet demand), b (10%), c (<1%) and 1 more",
        ),
    ],
)
def test_the_recommendation_ranks_the_products(unmet, at_peak, purpose):
    products = [
        ProductUsage(name, 0, at_peak.get(name, 0), 0.0, 0, 0, 0, 0, unmet.get(name, 0), "")
        for name in unmet | at_peak
    ]
    may = PeriodDemand("in May 2026", 400, 125)
    _, advice = recommend_purchase(100, may, [may], 31, products=products)
    assert advice.endswith(f": buy 25 for {purpose}")
    _, advice = recommend_purchase(100, may, [may], 1, products=products)
    assert f"and 125 were needed, the extra 25 for {purpose}; less than a week" in advice
