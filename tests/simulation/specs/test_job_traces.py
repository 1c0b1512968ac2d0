"""Checks job life cycles against TraceJob: simulated runs are accepted and tampered ones rejected."""

from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.records.fault_tolerance import FaultTolerance
from flurm.simulation.tree import world
from flurm.simulation.tree.plan import Fault, Plan
from flurm.simulation.tree.recording import JobTraceRecorder, _summarize_job, _summarize_node
from specs import job_traces
from specs.job_traces import JobState, Recording, Step
from tests.support.core.world import EMPTY_CLUSTER, World
from tests.thorough import thorough_only, tla_only

pytestmark = [pytest.mark.tla, pytest.mark.timeout(600), pytest.mark.usefixtures("require_tlc")]

FAULTS = (
    Fault(at_s=10, kind="node_cut", target="n1", for_s=40),
    Fault(at_s=15, kind="node_power", target="n2", for_s=3),
    Fault(at_s=20, kind="power", target="c1", for_s=5),
    Fault(at_s=25, kind="node_daemon", target="n3", for_s=3),
)


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Recording:
    """Return a recorded minute in which a node is cut off, and another node and a controller lose power.

    It uses the first seed for which a job is requeued from the lost node.
    """
    path = tmp_path_factory.mktemp("jobs") / "run.jsonl"
    return next(run for run in (record_run(path, seed) for seed in range(1, 20)) if has_node_failure_requeue(run))


def record_run(path: Path, seed: int) -> Recording:
    with path.open("wb") as file:
        plan = Plan(seed, seconds=60, faults=FAULTS)
        world.run(plan, JobTraceRecorder(lambda record: file.write(msgspec.json.encode(record) + b"\n")))
    return job_traces.load(path)


def has_node_failure_requeue(run: Recording) -> bool:
    return any(step.action == "NodesMissing" and any(j.restarts for j in step.jobs.values()) for step in run.steps)


def find_step(run: Recording, action: str, predicate: Callable[[JobState], bool] = lambda _: True) -> tuple[int, int]:
    """Return (step index, job id) of the first `action` step that changed a job to a matching state."""
    return next(
        (index, job)
        for index, s in enumerate(run.steps)
        if s.action == action
        for job, j in s.jobs.items()
        if predicate(j)
    )


def with_step(run: Recording, step_index: int, *steps: Step) -> Recording:
    """Return a copy of `run` with one step replaced by `steps`."""
    return msgspec.structs.replace(run, steps=(*run.steps[:step_index], *steps, *run.steps[step_index + 1 :]))


def with_job(run: Recording, step_index: int, job: int, **changes: object) -> Recording:
    """Return a copy of `run` with one job's state changed in one step."""
    step = run.steps[step_index]
    state = msgspec.structs.replace(step.jobs[job], **changes)
    return with_step(run, step_index, msgspec.structs.replace(step, jobs={**step.jobs, job: state}))


def violated_rule(run: Recording) -> str | None:
    """Return the name of the rule that `run` violates, or None if TLC accepts it."""
    violation, _ = job_traces.check([run])
    return violation.rule if violation is not None else None


@thorough_only
def test_simulated_run_is_accepted_and_completion_before_start_is_rejected(run: Recording):
    states = [job for step in run.steps for job in step.jobs.values()]
    assert {"RUNNING", "COMPLETED", "CANCELLED"} <= {job.state for job in states}
    step_index, job = find_step(run, "SubmitJob")
    early = with_job(run, step_index, job, state="COMPLETED", exit="zero")
    violation, _ = job_traces.check([run, msgspec.structs.replace(early, name="tampered")])
    assert violation == job_traces.TraceViolation(
        "tampered", "OnlyAllowedChanges", run.steps[step_index].step, "SubmitJob"
    )


@tla_only
def test_a_job_that_is_started_twice_is_refused(run: Recording):
    step_index = next(index for index, step in enumerate(run.steps) if step.action == "launch")
    step = run.steps[step_index]
    stopped = msgspec.structs.replace(step, jobs={}, nodes={}, running=())
    assert violated_rule(with_step(run, step_index, step, stopped, step)) == "LaunchedOnce"


@tla_only
def test_job_running_on_unallocated_node_is_rejected(run: Recording):
    step_index = next(index for index, step in enumerate(run.steps) if step.action == "launch")
    step = run.steps[step_index]
    job, restarts, node = next(p for p in step.running if p not in run.steps[step_index - 1].running)
    other = next(name for name in run.nodes if name != node)
    moved = (*(p for p in step.running if p[0] != job), (job, restarts, other))
    assert (
        violated_rule(with_step(run, step_index, msgspec.structs.replace(step, running=moved))) == "NoOrphanedProcesses"
    )


@tla_only
@pytest.mark.parametrize(
    ("action", "state", "changes"),
    [
        ("BatchEnded", "COMPLETED", {"completing": ()}),
        ("BatchEnded", "COMPLETED", {"exit": "one"}),
        ("BatchEnded", "COMPLETED", {"state": "PENDING"}),
        ("EpilogDone", "COMPLETED", {"state": "RUNNING"}),
        ("NodesMissing", "PENDING", {"restarts": 0}),
        ("ApplyPlan", "RUNNING", {"held": True}),
        ("LaunchDone", "RUNNING", {"launch": "none"}),
    ],
)
def test_job_state_impossible_for_command_is_rejected(run: Recording, action: str, state: str, changes: dict):
    step_index, job = find_step(run, action, lambda job: job.state == state)
    assert violated_rule(with_job(run, step_index, job, **changes)) == "OnlyAllowedChanges"


@tla_only
def test_node_released_before_job_cleanup_is_rejected(run: Recording):
    step_index, job = find_step(run, "BatchEnded", lambda job: job.state == "COMPLETED")
    step = run.steps[step_index]
    node = step.jobs[job].alloc[0]
    free = msgspec.structs.replace(step, nodes={node: job_traces.NodeState(up=True, used=())})
    assert violated_rule(with_step(run, step_index, free)) == "AllocationsAreConsistent"


@thorough_only
def test_probes_and_retries_are_accepted():
    site = World(nodes=3)
    job_id = site.submit(min_nodes=2, fault_tolerance=FaultTolerance(retries=2))
    for number, is_dead in enumerate([False, True, False]):
        site.now_s += 10
        site.do(c.WakeJobs(now_s=site.now_s))
        site.schedule()
        host, other = site.job(job_id).node_names
        site.do(c.BatchEnded(job_id, host, 256, probe_nodes=True, now_s=site.now_s))
        site.do(c.NodesProbed(job_id, number, (other,) if is_dead else (), now_s=site.now_s))
        site.finish_epilogs(job_id)
    cluster, steps = EMPTY_CLUSTER, []
    for index, command in enumerate(site.log):
        cluster = apply(cluster, command).cluster
        jobs = {job.id: _summarize_job(job, cluster) for job in cluster.jobs.values()}
        nodes = {node.name: _summarize_node(node) for node in cluster.nodes.values()}
        steps.append({"action": type(command).__name__, "step": index, "jobs": jobs, "nodes": nodes, "running": ()})
    assert violated_rule(msgspec.convert({"nodes": cluster.node_order, "steps": steps}, Recording)) is None
