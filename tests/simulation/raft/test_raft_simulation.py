"""Runs the Raft core on simulated disks and networks: invariants hold and mutants are detected."""

import json
import os

import msgspec
import pytest

from flurm.simulation import raft_world
from flurm.simulation.__main__ import main
from flurm.simulation.faults import Fault, FaultKind, Plan, generate_plan, with_disk_wipes
from flurm.simulation.network import Network
from flurm.simulation.recording import RaftTraceRecorder
from flurm.simulation.shrink import shrink
from tests.support.raft.mutants import MAX_SEEDS, MUTANTS, TAIL_MUTANTS, WIPE_MUTANTS
from tests.thorough import THOROUGH, thorough_only

SEEDS = int(os.environ.get("FLURM_SIM_SEEDS", "100" if THOROUGH else "25"))
FAULT_FREE_PLAN = Plan(seed=1, voters=("a", "b", "c"), spares=(), faults=(), duration_ms=500)


@pytest.mark.parametrize("first_seed", range(0, SEEDS, 25))
def test_committed_entries_survive_faults_and_cluster_recovers(first_seed):
    outcomes = [raft_world.run(generate_plan(seed)) for seed in range(first_seed, min(first_seed + 25, SEEDS))]
    assert [(outcome.seed, outcome.problem) for outcome in outcomes if outcome.problem] == []
    assert sum(outcome.acknowledged for outcome in outcomes) > 500, "too few commands were acknowledged"
    assert sum(outcome.elections for outcome in outcomes) > 30, "too few elections took place"


@pytest.mark.parametrize("mutant", MUTANTS if THOROUGH else ["vote_for_any_log", "apply_more_than_is_committed"])
def test_simulation_detects_mutant(mutant, monkeypatch):
    MUTANTS[mutant](monkeypatch)
    assert any(raft_world.run(generate_plan(seed)).problem for seed in range(MAX_SEEDS))


@thorough_only
def test_wiped_disks_lose_no_committed_entry_and_their_members_vote_again():
    outcomes = [raft_world.run(with_disk_wipes(generate_plan(seed))) for seed in range(SEEDS if THOROUGH else 25)]
    assert [(outcome.seed, outcome.problem) for outcome in outcomes if outcome.problem] == []
    assert sum(outcome.wipes for outcome in outcomes) > 20


@pytest.mark.parametrize("mutant", WIPE_MUTANTS if THOROUGH else ["trust_empty_storage"])
def test_disk_wipes_expose_mutant(mutant, monkeypatch):
    WIPE_MUTANTS[mutant](monkeypatch)
    assert any(raft_world.run(with_disk_wipes(generate_plan(seed))).problem for seed in range(MAX_SEEDS))


def run_with_damaged_tails(seed):
    return raft_world.run(with_disk_wipes(generate_plan(seed), FaultKind.DISK_TAIL))


def test_damaged_log_tails_lose_no_committed_entry_and_their_members_vote_again():
    outcomes = [run_with_damaged_tails(seed) for seed in range(300 if THOROUGH else 10)]
    assert [(outcome.seed, outcome.problem) for outcome in outcomes if outcome.problem] == []
    assert sum(outcome.wipes for outcome in outcomes) > len(outcomes)


@thorough_only
@pytest.mark.parametrize("mutant", TAIL_MUTANTS)
def test_damaged_log_tails_expose_mutant(mutant, monkeypatch):
    TAIL_MUTANTS[mutant](monkeypatch)
    assert any(run_with_damaged_tails(seed).problem for seed in range(MAX_SEEDS))


def test_the_same_seed_gives_the_same_run_step_by_step():
    first, second = [], []
    for trace in (first, second):
        raft_world.run(
            generate_plan(3), RaftTraceRecorder(lambda step, trace=trace: trace.append(msgspec.json.encode(step)))
        )
    assert len(first) > 100 and first == second


def test_plan_round_trips_through_json():
    plan = generate_plan(3)
    assert msgspec.json.decode(msgspec.json.encode(plan), type=Plan) == plan


@thorough_only
def test_a_failing_plan_shrinks_to_the_faults_that_matter(monkeypatch):
    MUTANTS["vote_for_any_log"](monkeypatch)
    plan = next(plan for plan in map(generate_plan, range(200)) if raft_world.run(plan).problem)
    small = shrink(plan, lambda candidate: bool(raft_world.run(candidate).problem))
    assert raft_world.run(small).problem and len(small.faults) < len(plan.faults)
    for fault in small.faults:
        without = msgspec.structs.replace(small, faults=tuple(f for f in small.faults if f is not fault))
        assert not raft_world.run(without).problem


def test_fault_free_run_has_one_election():
    outcome = raft_world.run(FAULT_FREE_PLAN)
    assert (outcome.problem, outcome.elections) == ("", 1) and outcome.acknowledged > 5 and outcome.reads > 0


def test_permanent_partition_is_reported_as_no_leader(monkeypatch):
    monkeypatch.setattr(Network, "restore", lambda network, links: None)
    monkeypatch.setattr(Network, "heal", lambda network: None)
    partitions = tuple(Fault(FaultKind.PARTITION, 100, 101, (name,)) for name in "abc")
    outcome = raft_world.run(msgspec.structs.replace(FAULT_FREE_PLAN, faults=partitions))
    assert outcome.problem.endswith("no leader was elected")


def test_trace_records_each_step_and_member_changes(tmp_path, capsys):
    assert main(["raft", "--seeds", "1", "--first", "3", "--trace", str(tmp_path)]) == 0
    header, initial, *steps = [json.loads(line) for line in (tmp_path / "seed-3.jsonl").read_text().splitlines()]
    assert header["seed"] == 3 and list(initial["members"]) == header["members"]
    assert {"action", "step", "at_ms", "event", "members"} == steps[0].keys()
    assert max(state["commit"] for step in steps for state in step["members"].values()) > 10
    assert "0 failed" in capsys.readouterr().out


def test_failure_output_includes_reproduction_command(monkeypatch, capsys):
    MUTANTS["acknowledge_before_the_sync"](monkeypatch)
    seed = next(seed for seed in range(200) if raft_world.run(generate_plan(seed)).problem)
    assert main(["raft", "--seeds", "1", "--first", str(seed)]) == 1
    out = capsys.readouterr().out
    assert f"--seeds 1 --first {seed}" in out and "has it on disk" in out and '"faults":' in out
