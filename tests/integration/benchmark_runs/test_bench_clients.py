"""The clients of the comparison benchmark check seats out and in against real servers."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

import licraft
from benchmarks import checkout_kinds
from benchmarks.checkout_kinds import KINDS
from benchmarks.support import other_systems, systems
from benchmarks.support.comparison_setups import COMPARISONS
from benchmarks.support.load_generator import MINIMAL, Workload, run_load

pytestmark = [
    pytest.mark.gate,
    pytest.mark.real_time,
    pytest.mark.skipif(shutil.which("go") is None, reason="needs Go"),
]


def _benchmark_setups(*tables):
    installed = {"licraft", *other_systems.installed_versions()}
    for table in tables:
        for setup in COMPARISONS[table].setups:
            marks = [pytest.mark.soak]
            if setup.system not in installed:
                marks.append(pytest.mark.skip(reason=f"needs {setup.system}"))
            yield pytest.param(setup, marks=marks, id=f"{table}: {setup.name}")


def _check_production_rules(system, served, workload, folder):
    """Check that a system limits each user, and that TLS and authentication are really on."""
    one_user = run_load(system, served, 16, 0.5, workload=replace(workload, users=0))
    assert (one_user.refused > 0, one_user.errors) == (True, 0)
    with pytest.raises(SystemExit, match="could not connect"):
        run_load(system, replace(served, ca=systems.write_tls_files(folder).ca), 1, 0.1)
    if system == "redis":  # Redis authenticates connections, and the others each request.
        with pytest.raises(SystemExit, match="could not connect"):
            run_load(system, replace(served, token=""), 1, 0.1)
    else:
        assert run_load(system, replace(served, token=""), 1, 0.5).errors == 1


@pytest.mark.parametrize("setup", list(_benchmark_setups(*COMPARISONS)))
def test_every_client_checks_a_seat_out_and_in(setup):
    with setup.start() as served:
        load = run_load(setup.system, served, 4, 0.3, workload=setup.workload)
    assert load.done > 0
    assert (load.refused, load.errors) == (0, 0)


@pytest.mark.parametrize("setup", list(_benchmark_setups("production")))
def test_every_system_enforces_the_production_rules(setup, tmp_path):
    with setup.start() as served:
        _check_production_rules(setup.system, served, setup.workload, tmp_path)


def test_a_plain_server_grants_and_renews_seats_but_issues_no_proofs(capsys):
    with systems.run_pinned_licraft(1) as served:
        for renew in (False, True):
            load = run_load("licraft", served, 4, 0.3, renew=renew, workload=MINIMAL)
            assert (load.done > 0, load.refused, load.errors) == (True, 0, 0)
        assert run_load("licraft", served, 1, 0.5, workload=Workload(proofs=True)).errors == 1
    assert "the response has no proof" in capsys.readouterr().err


def test_a_production_pool_has_https_tokens_proofs_and_a_per_user_limit(tmp_path):
    workload = KINDS["limit-proof"].workload
    with systems.run_pinned_licraft(3, setup=systems.PRODUCTION) as served:
        for renew in (False, True):
            load = run_load("licraft", served, 4, 0.5, renew=renew, workload=workload)
            assert (load.done > 0, load.refused, load.errors) == (True, 0, 0)
        _check_production_rules("licraft", served, workload, tmp_path)


@pytest.mark.soak
def test_every_row_with_a_goal_runs_without_a_denial_and_has_a_control():
    names = [name for name, kind in KINDS.items() if kind.goal]
    results = checkout_kinds.measure(names, seconds=0.2, runs=1)
    assert {(load.refused, load.errors) for (load,) in results.values()} == {(0, 0)}
    rows = checkout_kinds.format_rows(results)
    assert sum("control" in row[3] for row in rows) == len(names)


@pytest.mark.soak
def test_every_row_against_another_build_runs_without_a_denial_and_has_a_control():
    results = checkout_kinds.compare_builds(Path(licraft.__file__).parents[1], seconds=0.2, runs=1)
    assert {(load.refused, load.errors) for (load,) in results.values()} == {(0, 0)}
    assert ["control" in row[3] for row in checkout_kinds.format_rows(results)] == 5 * [True]
