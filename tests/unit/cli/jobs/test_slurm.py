"""Syncing license counts to Slurm: missing licenses, changed counts and unknown usage."""

import socket

import pytest
from click.testing import CliRunner

from licraft.cli.slurm import command as slurm
from licraft.cli.slurm import slurm_tools
from licraft.cli.slurm.command import (
    CurrentResource,
    DesiredResource,
    compute_desired_resources,
    parse_resources,
    plan_resource_updates,
)
from licraft.cli.slurm.slurm_tools import SlurmError, run_slurm_command
from licraft.schema.features import AllocationView, BorrowingView, FeatureView, ProductView
from licraft.schema.licenses import LicenseView
from licraft.schema.pool import PoolView
from licraft.schema.servers import ServerView


def feature(name: str, licensed: int = 100, retired: int = 0, **in_use: int) -> FeatureView:
    """A feature whose seats are in use at these servers."""
    servers = {server: AllocationView(licensed, used, None, 0.8) for server, used in in_use.items()}
    total = sum(in_use.values())
    view = FeatureView(
        name, None, licensed, licensed - retired, 0, total, 0, 0, 0, None, None, "valid",
        BorrowingView(True, 0), servers,
    )  # fmt: skip
    view.retired = retired
    return view


def pool(**states: str) -> PoolView:
    servers = [
        ServerView(name, "follower", state, f"http://{name}:7700", 1, None, 0, 0)
        for name, state in states.items()
    ]
    return PoolView(
        "acme", "alpha", "serving", "alpha", 1, 1, [], servers, LicenseView(1, ""), [], "1"
    )


UP = pool(alpha="up", beta="up")


def planned(
    wanted: dict[str, DesiredResource], known: dict[str, CurrentResource], afresh: bool = False
) -> list[str]:
    return [
        " ".join(command)
        for command in plan_resource_updates(wanted, known, "licraft", "fluid", afresh)
    ]


def test_a_license_that_slurm_does_not_have_is_added():
    assert planned({"cad": DesiredResource(100, 9)}, {}) == [
        "sacctmgr -i add resource name=cad server=licraft servertype=licraft type=license"
        " count=100 lastconsumed=9"
    ]


def test_unallocated_license_is_allocated_in_the_unit_that_slurm_uses():
    """With 250 seats, an allocation of 100 is not all of them if Slurm reads it as a seat count."""
    share = "sacctmgr -i add resource name=cad server=licraft cluster=fluid allowed="
    wanted = {"cad": DesiredResource(250, 0)}
    assert planned(wanted, {"cad": CurrentResource(250, 0, 0)}) == [f"{share}100"]
    assert planned(wanted, {"cad": CurrentResource(250, 0, 0, is_absolute=True)}) == [f"{share}250"]


def test_cluster_that_had_all_seats_by_count_gets_added_seats_too():
    modify = "sacctmgr -i modify resource name=cad server=licraft "
    wanted = {"cad": DesiredResource(300, 0)}
    assert planned(wanted, {"cad": CurrentResource(250, 0, 250, is_absolute=True)}) == [
        f"{modify}set count=300",
        f"{modify}cluster=fluid set allowed=300",
    ]
    part = {"cad": CurrentResource(250, 0, 90, is_absolute=True)}
    assert planned(wanted, part) == [f"{modify}set count=300"], "an administrator shares it out"


def test_only_changed_values_are_updated():
    modify = "sacctmgr -i modify resource name=cad server=licraft set "
    known = {"cad": CurrentResource(100, 9), "others": CurrentResource(5, 5)}
    assert planned({"cad": DesiredResource(100, 9)}, known) == []
    assert planned({"cad": DesiredResource(100, 10)}, known) == [f"{modify}lastconsumed=10"]
    assert planned({"cad": DesiredResource(120, 9)}, known) == [f"{modify}count=120"]
    assert planned({"cad": DesiredResource(0, 0)}, known) == [f"{modify}count=0 lastconsumed=0"]


def test_unchanged_usage_is_reported_again():
    same = {"cad": DesiredResource(100, 9), "sim": DesiredResource(50, 0)}
    known = {"cad": CurrentResource(100, 9), "sim": CurrentResource(50, 0)}
    assert planned(same, known, afresh=True) == [
        "sacctmgr -i modify resource name=cad server=licraft set lastconsumed=9"
    ]


def test_a_feature_without_seats_is_not_added():
    assert planned({"cad": DesiredResource(0, 0)}, {}) == []


def test_all_seats_in_use_count_and_retired_ones_are_not_there():
    found, doubts = compute_desired_resources([feature("CAD", 100, 20, alpha=3, beta=4)], UP)
    assert (found, doubts) == ({"cad": DesiredResource(80, 7)}, [])


def units(licensed: int, *products: ProductView, leveled: int = 0) -> FeatureView:
    """A counted feature, of which only these products use units."""
    view = feature("units", licensed, alpha=sum(each.units for each in products) - leveled)
    view.in_use += leveled
    view.products, view.leveled, view.commuters = list(products), leveled, leveled
    return view


def test_products_have_the_free_seats_that_the_unused_units_pay_for():
    sim = ProductView("sim", "units", "25", in_use=3, units=75)
    found, _ = compute_desired_resources([units(100, sim, ProductView("Mesh", "units", "21"))], UP)
    assert found == {"units": (100, 75), "sim": (4, 3), "mesh": (4, 3)}


@pytest.mark.parametrize(
    ("licensed", "terms", "seats", "free"),
    [
        (100, {"price": "21", "cap": 2, "in_use": 1, "units": 21}, 2, 1),
        (20, {"price": "1:5,4:8,9:12"}, 13, 13),
        (20, {"price": "1:5,4:8,9:12", "in_use": 8, "units": 12}, 13, 4),
        (20, {"price": "1:5,4:8,9:12", "in_use": 12, "units": 20}, 13, 0),
        (1, {"price": "4:0,12:1", "in_use": 20, "units": 1}, 24, 4),
        (1, {"price": "0"}, 1_000_000, 1_000_000),
        (100, {"price": "", "status": "expired", "in_use": 2, "units": 50}, 2, 0),
    ],
)
def test_free_seats_of_a_product_follow_its_cap_and_its_table(licensed, terms, seats, free):
    found, _ = compute_desired_resources(
        [units(licensed, ProductView("sim", "units", **terms))], UP
    )
    assert found["sim"] == (seats, seats - free)


def test_leveled_units_count_once_and_own_seats_are_added():
    gui = ProductView("gui", "units", "21", level=["user"], in_use=3, units=21)
    features = [feature("gui", 5, alpha=4), units(50, gui, leveled=21)]
    assert compute_desired_resources(features, UP)[0] == {"units": (50, 21), "gui": (9, 7)}


def test_product_is_not_updated_while_a_down_server_holds_its_units():
    view = units(100, ProductView("sim", "units", "25", in_use=1, units=25))
    found, doubts = compute_desired_resources([view], pool(alpha="down"))
    assert not found
    assert "sim: seats are still held at alpha, which is down" in doubts


def test_ambiguous_or_invalid_slurm_names_are_skipped():
    found, doubts = compute_desired_resources(
        [feature("Cad"), feature("cad"), feature("a b"), feature("sim")], UP
    )
    assert [*found] == ["sim"]
    assert [doubt.split(" ")[0] for doubt in doubts] == ["Cad", "cad", "a"]


def test_usage_at_a_down_server_is_unknown_until_the_pool_resolves_it():
    features = [feature("cad", alpha=1, beta=2), feature("sim", alpha=1, beta=0)]
    found, doubts = compute_desired_resources(features, pool(alpha="up", beta="down"))
    assert [*found] == ["sim"]
    assert "beta" in doubts[0]


def test_sacctmgr_output_is_parsed():
    assert parse_resources("cad|100|9||100\nsim|5|0|Absolute|5\n") == {
        "cad": CurrentResource(100, 9),
        "sim": CurrentResource(5, 0, 5, is_absolute=True),
    }
    assert parse_resources("") == {}


@pytest.mark.parametrize(
    "text", ["cad|100|", "cad|100|9", "cad|100|9|x", "error: no database", "cad|-1|0||100"]
)
def test_unexpected_sacctmgr_output_is_an_error(text):
    with pytest.raises(SlurmError, match="sacctmgr printed"):
        parse_resources(f"sim|5|0||100\n{text}\n")


def test_failing_hanging_or_missing_commands_are_errors(monkeypatch):
    with pytest.raises(SlurmError, match="failed: no access"):
        run_slurm_command(["sh", "-c", "echo no access >&2; exit 1"])
    monkeypatch.setattr(slurm_tools, "TIMEOUT_S", 0.1)
    with pytest.raises(SlurmError, match="did not finish"):
        run_slurm_command(["sleep", "5"])
    with pytest.raises(SlurmError, match="cannot be run here"):
        run_slurm_command(["no-such-sacctmgr"])


def test_unreachable_pool_is_reported_in_one_line(monkeypatch):
    monkeypatch.setattr(
        slurm, "run_slurm_command", lambda command: pytest.fail("Slurm is left alone")
    )
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # It does not listen, so that connections are refused.
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        arguments = ["--apply", "--server", url]
        done = CliRunner().invoke(slurm.slurm, arguments, standalone_mode=False)
    assert done.return_value == 1
    assert len(done.output.splitlines()) == 1
