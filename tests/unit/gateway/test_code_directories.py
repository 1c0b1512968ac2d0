"""Job directories: their names, the return of a retry to its directory, and their removal."""

import errno
from types import SimpleNamespace

import pytest

from flurm.client.history.advice import advise_on_runs
from flurm.client.history.query import _to_run_info
from flurm.client.output.tail import RunOutput
from flurm.core import commands as c
from flurm.core.records.enums import JobState
from flurm.core.records.fault_tolerance import JobRun, RunCause
from flurm.core.records.jobs import CodeSnapshot
from flurm.node import job_directory
from flurm.node.daemon.allocation_check import JobPhase, query_job_phase
from flurm.node.daemon.job_directories import sweep
from flurm.sched.diagnostics.explain import explain_job
from flurm.sched.incremental.planner import IncrementalPlanner
from flurm.sched.queue import queue_order
from flurm.slurm.run_records import JobRuns
from protocol.errno import Errno
from protocol.job_directory import UNPACK_FAILED, find_job_directory
from protocol.messages import ReturnCode
from tests.support.code_snapshots import write_tree
from tests.support.core.quarantine import EXIT_3, TWO_RETRIES, QuarantineWorld
from tests.support.core.world import BOB, ROOT

CODE, PATTERN, DAY_S = CodeSnapshot("0" * 64), "/home/%j/job-%j-abcdef", 86400


def plan(world, planner):
    for _ in range(3):
        result = planner.plan(world.cluster, queue_order(world.cluster, world.now_s), world.now_s, depth=3)
        world.do(result.command(world.cluster, world.now_s))


def failed_on_n1(status=EXIT_3, code=CODE):
    world = QuarantineWorld(nodes=2, is_on=False)
    job = world.start(fault_tolerance=TWO_RETRIES.with_(retry_delay_s=2), code=code, job_dir=PATTERN, work_dir=PATTERN)
    assert world.job(job).node_names == ("n1",)
    world.end(job, status)
    return world, job


def test_each_array_task_gets_its_own_directory():
    world = QuarantineWorld(nodes=2, is_on=False)
    array = world.submit(array="3-4", code=CODE, job_dir=PATTERN, work_dir=f"{PATTERN}/src")
    world.schedule()
    directories = sorted((job.script.job_dir, job.script.work_dir) for job in world.cluster.jobs.values())
    assert directories == [(path := f"/home/%j/job-{array}_{task}-abcdef", f"{path}/src") for task in (3, 4)]
    assert find_job_directory(directories[0][1], f"{array}_3") == directories[0][0]
    assert find_job_directory(directories[0][1], str(array)) is None


@pytest.mark.parametrize(
    ("status", "code", "node"),
    [(EXIT_3, CODE, "n1"), (UNPACK_FAILED << 8, CODE, "n2"), (EXIT_3, CODE.with_(is_on_shared_storage=True), "n2")],
)
def test_retry_returns_to_its_node_only_for_a_directory_there(status, code, node):
    world, job = failed_on_n1(status, code)
    world.tick(2)
    plan(world, IncrementalPlanner(lambda: 0.0))
    assert world.job(job).node_names == (node,)
    assert world.job(job).script.job_dir == f"/home/%j/job-{job}-abcdef"


@pytest.mark.parametrize("change", ["free", "drain", "exclude"])
def test_retry_waits_for_its_busy_node_while_that_can_run_it(change):
    (world, job), planner = failed_on_n1(), IncrementalPlanner(lambda: 0.0)
    other = world.start(user=BOB, required_nodes="n1")
    world.tick(600)
    plan(world, planner)
    assert world.state(job) is JobState.PENDING
    assert "it returns to n1, where its directory is" in explain_job(world.cluster, job, world.now_s).sentences[1]
    if change == "free":
        world.end(other)
    elif change == "drain":
        world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names="n1", state="drain", reason="disk"))
    else:
        world.update(job, excluded_nodes="n1")
    plan(world, planner)
    assert world.job(job).node_names == ("n1" if change == "free" else "n2",)


def lose_node(world, name):
    world.do(c.UpdateNode(now_s=world.now_s, user_id=ROOT, names=name, state="down", reason="lost"))


def running_on_n2_and_n3(nodes=4, code=CODE):
    """Return a world in which the other nodes have become free since a job started on these two."""
    world = QuarantineWorld(nodes=nodes, is_on=False)
    other = world.start(user=BOB, required_nodes="n1")
    job = world.start(
        fault_tolerance=TWO_RETRIES, code=code, job_dir=PATTERN, work_dir=PATTERN, min_nodes=2, min_cpus=2, num_tasks=2
    )
    assert world.job(job).node_names == ("n2", "n3")
    world.end(other)
    return world, job


@pytest.mark.parametrize(
    ("nodes", "code", "lost", "expected"),
    [
        (4, CODE, "n3", ("n2", "n4")),
        (4, CODE, "n2", ("n3", "n4")),
        (3, CODE, "n3", ("n1", "n2")),
        (4, CODE.with_(is_on_shared_storage=True), "n3", ("n1", "n2")),
    ],
    ids=["keeps it", "first node lost", "no later node", "shared storage"],
)
def test_retry_after_a_node_failure_keeps_its_first_node_if_it_can(nodes, code, lost, expected):
    world, job = running_on_n2_and_n3(nodes, code)
    lose_node(world, lost)
    world.finish_epilogs(job)
    world.tick(2)
    plan(world, IncrementalPlanner(lambda: 0.0))
    assert world.job(job).node_names == expected


@pytest.mark.parametrize("change", ["free", "down", "exclude"])
def test_retry_waits_for_its_busy_first_node_while_that_can_run_it(change):
    (world, job), planner = running_on_n2_and_n3(nodes=5), IncrementalPlanner(lambda: 0.0)
    lose_node(world, "n3")
    world.finish_epilogs(job)
    world.update(job, begin_s=world.now_s + 5)
    other = world.start(user=BOB, required_nodes="n2")
    world.tick(600)
    plan(world, planner)
    assert "it keeps n2 as its first node" in explain_job(world.cluster, job, world.now_s).sentences[1]
    if change == "free":
        world.end(other)
    elif change == "down":
        lose_node(world, "n2")
    else:
        world.update(job, excluded_nodes="n2")
    plan(world, planner)
    assert world.state(job) is JobState.RUNNING and (world.job(job).batch_host == "n2") == (change == "free")


@pytest.mark.parametrize(("running_on", "has_moved"), [("n2", True), ("n1", False), (None, False)])
def test_advice_says_where_the_files_of_an_earlier_run_stayed(running_on, has_moved):
    run = JobRun(0, RunCause.NODE_FAILURE, 0, 9, ("n1", "n2"), failed_nodes=("n1",))
    job = JobRuns(
        job_id=7, user_id=1, group_id=1, runs=(run,), running_on=running_on, work_dir="/home/a/job-7-abcdef", retries=1
    )
    texts = list(advise_on_runs(job, [_to_run_info(job, run, RunOutput())]))
    assert ["`flurm cp --node n1 7:FILE .`" in text for text in texts] == [True] * has_moved


class Node:
    """A spool with the record of one job directory."""

    def __init__(self, root):
        self.spool, self.directory = root, write_tree(root / "job-7-abcdef", {"cache/a": ""})
        run = {"code": {"digest": "", "directory": str(self.directory)}}
        self.plan = {"job_id": 7, "uid": 1, "user": "a", "gid": 1, "gids": [], "run": run}
        job_directory.record(root, self.plan)

    def sweep(self, day, phase=JobPhase.PURGED, active=(), keep_days=30, error=0):
        def remove(entry):
            return error or job_directory.remove_tree(entry, -1) or 0

        sweep(self.spool, keep_days * DAY_S, day * DAY_S, active, lambda _: phase, remove)
        return self.directory.exists()


def test_directory_is_removed_30_days_after_the_job_has_ended(tmp_path):
    node = Node(tmp_path)
    (node.directory / "cache").chmod(0o500)
    assert node.sweep(0, active={7}) and node.sweep(1, phase=JobPhase.ACTIVE) and node.sweep(40) and node.sweep(69)
    assert not node.sweep(70)
    assert not list(job_directory.load_records(tmp_path))


@pytest.mark.parametrize("obstacle", [{"phase": None}, {"keep_days": 0}, {"error": errno.EIO}], ids=str)
def test_removal_that_is_not_possible_is_left_to_a_later_sweep(tmp_path, obstacle):
    node = Node(tmp_path)
    assert node.sweep(0) and node.sweep(31, **obstacle) and not node.sweep(32)


def test_requeue_of_an_ended_job_restarts_the_period(tmp_path):
    node = Node(tmp_path)
    assert node.sweep(0) and node.sweep(30, phase=JobPhase.ACTIVE) and node.sweep(31) and not node.sweep(61)


def test_run_on_another_node_after_a_requeue_gets_the_whole_period(tmp_path):
    node = Node(tmp_path)
    assert node.sweep(0, JobPhase.FINISHED) and node.sweep(1, JobPhase.ACTIVE) and node.sweep(20) and node.sweep(49)
    assert not node.sweep(50)


@pytest.mark.parametrize(
    ("code", "phase"), [(Errno.ESLURM_ALREADY_DONE, JobPhase.FINISHED), (Errno.ESLURM_IN_STANDBY_MODE, None)]
)
def test_controllers_error_says_nothing_about_the_job(code, phase):
    controllers = SimpleNamespace(call=lambda *_: SimpleNamespace(body=ReturnCode(code)))
    assert query_job_phase(7, SimpleNamespace(env=SimpleNamespace(controllers=controllers))) is phase


def test_removal_does_not_follow_links(tmp_path):
    node, kept = Node(tmp_path), write_tree(tmp_path / "data", {"a": ""})
    (node.directory / "data").symlink_to(kept)
    assert node.sweep(0) and not node.sweep(30)
    node.directory.symlink_to(kept)
    job_directory.remove_tree({"path": str(node.directory)}, -1)
    assert (kept / "a").exists()
