"""Checks recorded runs against TraceRaft: real servers' runs are accepted and tampered ones rejected."""

from collections.abc import Callable
from itertools import islice
from pathlib import Path

import msgspec
import pytest

from flurm.simulation import raft_world
from flurm.simulation.__main__ import main as simulate
from flurm.simulation.faults import generate_plan
from specs import traces
from specs.traces import MemberState, Recording, Step
from tests.support.raft.mutants import MAX_SEEDS, MUTANTS
from tests.thorough import thorough_only, tla_only

pytestmark = [pytest.mark.tla, pytest.mark.timeout(600), pytest.mark.usefixtures("require_tlc")]

FIRST_TERM_LOG = ((1, "noop"), (1, "command"))


def member_state(term: int, vote: str | None, log: tuple = (), commit: int = 0, role: str = "follower") -> MemberState:
    return MemberState(True, role, term, vote, term, vote, log, commit)


def short_run() -> Recording:
    """Return a run in which a is elected and commits two entries, and b then takes over in term 2."""
    second_term_log = (*FIRST_TERM_LOG, (2, "noop"))
    return Recording(
        ("a", "b", "c"),
        ("a", "b", "c"),
        (
            Step("start", {name: member_state(0, None) for name in "abc"}),
            Step("campaign", {"a": member_state(1, "a", role="candidate")}),
            Step("vote", {"b": member_state(1, "a")}),
            Step("lead", {"a": member_state(1, "a", role="leader")}),
            Step("write", {"a": member_state(1, "a", FIRST_TERM_LOG, role="leader")}),
            Step("append", {"b": member_state(1, "a", FIRST_TERM_LOG)}),
            Step("commit", {"a": member_state(1, "a", FIRST_TERM_LOG, 2, "leader")}),
            Step("append", {"c": member_state(1, None, FIRST_TERM_LOG, 2)}),
            Step("campaign", {"b": member_state(2, "b", FIRST_TERM_LOG, 0, "candidate")}),
            Step("vote", {"c": member_state(2, "b", FIRST_TERM_LOG, 2)}),
            Step("lead", {"b": member_state(2, "b", FIRST_TERM_LOG, 0, "leader")}),
            Step("write", {"b": member_state(2, "b", second_term_log, 0, "leader")}),
            Step("append", {"a": member_state(2, None, second_term_log, 2)}),
            Step("commit", {"b": member_state(2, "b", second_term_log, 3, "leader")}),
        ),
        "a short run",
    )


def tampered_short_run(step_number: int, name: str, **changes: object) -> Recording:
    """Return the short run with one member altered from `step_number` (1-based) until its next change."""
    run = short_run()
    steps = list(run.steps)
    state = msgspec.structs.replace(steps[step_number - 1].members[name], **changes)
    steps[step_number - 1] = msgspec.structs.replace(
        steps[step_number - 1], members={**steps[step_number - 1].members, name: state}
    )
    return msgspec.structs.replace(run, steps=tuple(steps), name=f"tampered at {step_number}")


def test_recording_round_trips_through_file(tmp_path: Path):
    traces.dump(short_run(), tmp_path / "run.jsonl")
    loaded = traces.load(tmp_path / "run.jsonl")
    assert traces.render_data_module([loaded]) == traces.render_data_module([short_run()])


def test_malformed_recording_is_rejected_with_line_number(tmp_path: Path):
    broken = tmp_path / "run.jsonl"
    broken.write_text('{"members": ["a"], "voters": ["a"]}\n{"action": 1}\n')
    with pytest.raises(traces.InvalidRecordingError, match="line 2"):
        traces.load(broken)


@thorough_only
def test_valid_run_is_accepted_and_commit_beyond_log_is_rejected():
    too_far = tampered_short_run(14, "b", commit=4)
    assert traces.check([short_run(), too_far])[0] == traces.TraceViolation(
        "tampered at 14", "CommitsAreDurable", 14, "commit"
    )


@tla_only
@pytest.mark.parametrize(
    ("step_number", "name", "changes", "rule"),
    [
        (10, "c", {"voted_for": "c", "saved_vote": "c"}, "LeadersAreElected"),
        (12, "b", {"voted_for": "c"}, "OneVotePerTerm"),
        (6, "b", {"term": 0, "saved_term": 0}, "TermsAreMonotonic"),
        (4, "a", {"term": 1, "voted_for": None, "role": "leader"}, "OneVotePerTerm"),
        (7, "a", {"commit": 3}, "CommitsAreDurable"),
        (8, "c", {"commit": 3}, "CommitIndexIsBounded"),
        (8, "c", {"log": ((1, "noop"), (1, "noop"))}, "LogsMatch"),
        (13, "a", {"log": (*FIRST_TERM_LOG, (3, "noop"))}, "EntriesComeFromLeaders"),
        (13, "a", {"commit": 1}, "CommitIndexIsMonotonic"),
        (9, "b", {"role": "leader"}, "LeadersAreElected"),
        (13, "a", {"role": "leader"}, "OneLeaderPerTerm"),
    ],
)
def test_tampered_run_is_rejected_with_violated_rule(step_number: int, name: str, changes: dict, rule: str):
    violation = traces.check([tampered_short_run(step_number, name, **changes)])[0]
    assert violation is not None
    assert violation.rule == rule
    assert step_number <= violation.step <= step_number + 1


@thorough_only
def test_simulated_runs_cover_crashes_transfers_and_joint_consensus(tmp_path: Path):
    assert simulate(["raft", "--seeds", "20", "--trace", str(tmp_path)]) == 0
    steps = [step for path in tmp_path.iterdir() for step in traces.load(path).steps]
    states = [state for step in steps for state in step.members.values()]
    assert sum(step.action.endswith("crash") for step in steps) > 10
    assert any(step.action.endswith("TimeoutNow") for step in steps), "leadership was handed over"
    assert any(entry[1] == "configuration" and entry[3] for state in states for entry in state.log), (
        "the trace must include a joint configuration"
    )
    assert max(state.term for state in states) > 3 and max(state.commit for state in states) > 50


def simulated_run(tmp_path: Path, seed: int = 8) -> Recording:
    assert simulate(["raft", "--seeds", "1", "--first", str(seed), "--trace", str(tmp_path)]) == 0
    return traces.load(tmp_path / f"seed-{seed}.jsonl")


def with_member(run: Recording, step_index: int, name: str, **changes: object) -> Recording:
    """Return a copy of `run` with one member's state changed in one step."""
    step = run.steps[step_index]
    state = msgspec.structs.replace(step.members[name], **changes)
    step = msgspec.structs.replace(step, members={**step.members, name: state})
    return msgspec.structs.replace(run, steps=(*run.steps[:step_index], step, *run.steps[step_index + 1 :]))


def find_step(run: Recording, predicate: Callable[[MemberState], bool]) -> tuple[int, str]:
    """Return (step index, member name) of the first step that changed a member to a matching state."""
    return next(
        (index, name) for index, step in enumerate(run.steps) for name, s in step.members.items() if predicate(s)
    )


@thorough_only
def test_simulated_run_is_rejected_if_commit_index_decreases(tmp_path: Path):
    run = simulated_run(tmp_path)
    step_index, name = find_step(run, lambda state: state.commit > 5)
    tampered_run = with_member(run, step_index, name, commit=2)
    assert traces.check([run])[0] is None
    assert traces.check([tampered_run])[0] == traces.TraceViolation(
        run.name, "CommitIndexIsMonotonic", run.steps[step_index].step, run.steps[step_index].action
    )


@tla_only
def test_simulated_run_is_rejected_with_second_vote_or_replaced_entry(tmp_path: Path):
    run = simulated_run(tmp_path)
    step_index, name = find_step(run, lambda state: state.saved_vote is not None)
    other = next(voter for voter in run.voters if voter != run.steps[step_index].members[name].saved_vote)
    revoted = msgspec.structs.replace(
        run.steps[step_index].members[name], voted_for=other, saved_vote=other, log=(), kept=999
    )
    second_vote = Step("vote again", {name: revoted})
    voted = msgspec.structs.replace(
        run, steps=(*run.steps[: step_index + 1], second_vote, *run.steps[step_index + 1 :])
    )
    assert getattr(traces.check([voted])[0], "rule", None) == "OneVotePerTerm"
    step_index, name = find_step(run, lambda state: state.commit > 5 and (state.term, "command") in state.log)
    entries = tuple((term, "noop") for term, *_ in run.steps[step_index].members[name].log)
    violation = traces.check([with_member(run, step_index, name, log=entries)])[0]
    assert violation is not None and violation.rule in ("LogsMatch", "CommittedEntriesPersist")


@tla_only
@pytest.mark.parametrize(
    ("mutant", "rules"),
    [
        ("forget_the_vote_in_a_restart", "OneVotePerTerm"),
        ("commit_an_entry_of_an_old_term_by_count", "CommitsAreDurable"),
        ("acknowledge_before_the_sync", "CommitsAreDurable"),
        ("apply_more_than_is_committed", "CommitIndexIsBounded"),
        ("keep_entries_that_the_leader_contradicts", "CommittedEntriesPersist or CommitsAreDurable"),
    ],
)
def test_run_of_mutant_is_rejected(mutant: str, rules: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """TLC rejects at least one of the first runs that fail the simulator's own checks.

    Several runs are needed because some stop before the bug is visible in the trace.
    """
    MUTANTS[mutant](monkeypatch)
    failing = (seed for seed in range(MAX_SEEDS) if raft_world.run(generate_plan(seed)).problem)
    monkeypatch.setattr("flurm.simulation.__main__.shrink", lambda plan, _fails: plan)
    for seed in islice(failing, 4):
        assert simulate(["raft", "--seeds", "1", "--first", str(seed), "--trace", str(tmp_path)]) == 1
    violation = traces.check([traces.load(path) for path in sorted(tmp_path.iterdir())])[0]
    assert violation is not None and violation.rule in rules.split(" or ")
