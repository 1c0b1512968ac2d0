"""Simulates whole controllers under faults: a few seeds by default, many with `make sim`."""

import subprocess
import sys
from unittest.mock import Mock

import pytest

from flurm.cli.debug import simulate
from flurm.simulation.shrink import shrink
from flurm.simulation.tree import plan, world
from flurm.simulation.tree.plan import Fault, Plan
from flurm.slurm import name_service
from tests.thorough import thorough_only

SEEDS = 2


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "options", [pytest.param("--basic --minutes 1", marks=thorough_only), "--minutes 0.4"], ids=["basic", "site"]
)
def test_invariants_hold_under_random_faults(options):
    """Runs in a subprocess with fixed string hashing, so that a failing seed fails everywhere."""
    args = ["simulate", "--seed", "1", "--seeds", str(SEEDS), *options.split()]
    result = subprocess.run([sys.executable, "-m", "flurm.cli.main", *args], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    assert f"{SEEDS} runs, 0 failed" in result.stdout


def test_all_seeds_run_when_worker_processes_are_recycled(monkeypatch):
    monkeypatch.setattr(simulate, "RUNS_PER_PROCESS", 2)
    assert list(simulate._map_in_processes(abs, list(range(0, -9, -1)), 2)) == list(range(9))


@thorough_only
def test_five_controllers_stay_available_with_two_isolated():
    faults = tuple(Fault(at_s=5, kind="isolate", target=name, other="c1", for_s=20) for name in ("c4", "c5"))
    report = world.run(Plan(1, controllers=5, seconds=30, faults=faults))
    assert not report.failed, report.violations
    ops_during_fault = [op for op in report.history if 8 < op.invoked_s < 20 and op.controller in ("c1", "c2", "c3")]
    assert ops_during_fault and all(op.code is not None for op in ops_during_fault)


@thorough_only
def test_the_same_plan_gives_the_same_run():
    first, second = (world.run(plan.generate_plan(5, seconds=20)) for _ in range(2))
    assert first.trail == second.trail
    assert (first.steps, first.entries) == (second.steps, second.entries)


@thorough_only
@pytest.mark.parametrize("site", [False, True], ids=["basic", "site"])
def test_simulation_does_not_ask_the_name_service_of_the_host(site, monkeypatch):
    host = Mock()
    name_service.clear_cache()
    for module in ("pwd", "grp", "socket"):
        monkeypatch.setattr(name_service, module, host)
    report = world.run(Plan(1, seconds=5, site=site))
    assert report.jobs > 0 and (report.violations, host.mock_calls) == ([], [])
    assert name_service.pwd is host


def test_a_shrunk_plan_keeps_only_the_faults_that_matter():
    full_plan = plan.generate_plan(3, seconds=120)
    culprits = {full_plan.faults[1], full_plan.faults[-2]}
    assert set(shrink(full_plan, lambda p: culprits <= set(p.faults)).faults) == culprits


def test_plan_round_trips_through_encoding():
    full_plan = plan.generate_plan(9)
    assert Plan.decode(full_plan.encode()) == full_plan
