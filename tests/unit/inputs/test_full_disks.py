"""Where a job goes when a node has no room for it, and what its owner is told."""

import pytest

from flurm.bridge.administration import update_node
from flurm.bridge.jobs.run_history import accounting_comment
from flurm.bridge.nodes.run_reports import handle_run_message
from flurm.console.unavailable_nodes import list_unavailable
from flurm.core.commands import UpdateNode
from flurm.core.effects import Done
from flurm.core.records.enums import JobState
from flurm.core.records.storage import SPOOL_FULL_REASON, FullDisk
from flurm.core.storage import full_disks
from flurm.node.daemon import reports
from flurm.sched.diagnostics.pending_reason import explain_pending
from flurm.slurm.run_records import decode_comment
from protocol.code_snapshots import SPANK_PREFIX
from protocol.run_messages import DiskFull
from tests.support.core.world import ALICE
from tests.support.data_sets import LAB, DataWorld

GIB = 1 << 30


def submit(world, user="alice", lines="", **fields):
    return world.sbatch(lines, user, spank_job_env=[f"{SPANK_PREFIX}{'0' * 64}/"], **fields)


def report_full(world, job_id, free=GIB, needed=2 * GIB, node=None):
    job = world.job(job_id)
    message = DiskFull(job_id, job.restarts, node or job.batch_host, "/jobs", free, needed)
    world.do(handle_run_message(message, world.context("root")).command)
    if needed:
        world.finish_epilogs(job_id)


def turn_away(world, **sizes):
    job_id = submit(world)
    assert world.schedule() == [job_id]
    report_full(world, job_id, **sizes)
    return job_id


def test_job_runs_elsewhere_without_using_a_retry_or_blaming_the_node():
    world = DataWorld(nodes=2)
    job_id = submit(world, lines="#FLURM --retries 1")
    world.schedule()
    report_full(world, job_id)
    assert world.schedule() == [job_id]
    job = world.job(job_id)
    assert (job.batch_host, job.retries_used, dict(world.cluster.node_failures)) == ("n2", 0, {})


def test_job_waits_with_the_reason_until_there_is_room():
    world = DataWorld(nodes=1)
    job_id = turn_away(world)
    assert world.schedule() == []
    assert world.job(job_id).reason_text == "ReqNodeNotAvail, DiskFullOn:n1"
    assert explain_pending(world.cluster, world.job(job_id), {}, world.now_s).startswith(
        "Job 1 is waiting for disk space: /jobs on n1 lacks free space (2 GiB needed, 1 GiB free); `flurm clean`"
    )
    assert [disk.path for disk in world.report("n1", free=[(ALICE, "/jobs", 2 * GIB - 1)]).watch] == ["/jobs"]
    assert world.schedule() == []
    assert world.report("n1", free=[(ALICE, "/jobs", 2 * GIB)]).watch == []
    assert world.schedule() == [job_id]


def test_smaller_job_of_the_same_user_still_gets_the_node():
    world = DataWorld(nodes=1)
    turn_away(world)
    other = submit(world)
    assert world.schedule() == [other]


def test_disk_without_any_space_stops_only_its_users_jobs_with_a_directory():
    world = DataWorld(nodes=1)
    turn_away(world, free=0)
    waiting, plain, foreign = submit(world), world.sbatch(""), submit(world, "bob")
    assert world.schedule() == [plain, foreign]
    world.end(plain)
    world.report("n1", free=[(ALICE, "/jobs", GIB)])
    assert world.schedule() == [waiting]


def test_quota_is_tried_again_after_a_while():
    world = DataWorld(nodes=1)
    job_id = turn_away(world, free=9 * GIB)
    world.report("n1", free=[(ALICE, "/jobs", 9 * GIB)])
    assert world.schedule() == []
    world.now_s += full_disks.RETRY_S
    world.report("n1", free=[(ALICE, "/jobs", 9 * GIB)])
    assert world.schedule() == [job_id]


def test_node_turns_away_only_a_bounded_number_of_a_users_jobs():
    world = DataWorld(nodes=1)
    for _ in range(full_disks.MAX_JOBS_PER_NODE + 1):
        turn_away(world)
    submit(world)
    assert world.schedule() == []


def test_shortage_ends_with_its_job():
    world = DataWorld(nodes=1)
    world.kill(turn_away(world))
    world.report("n1")
    assert not world.cluster.shortages


@pytest.mark.parametrize(("requeue", "state"), [(1, JobState.PENDING), (0, JobState.RUNNING)])
def test_full_second_node_requeues_a_job_that_allows_it(requeue, state):
    world = DataWorld(nodes=2)
    job_id = submit(world, min_nodes=2, requeue=requeue)
    world.schedule()
    report_full(world, job_id, node="n2")
    assert world.state(job_id) is state


def test_run_that_has_filled_a_disk_keeps_that_in_its_history():
    world = DataWorld()
    job_id = world.sbatch("")
    world.schedule()
    report_full(world, job_id, free=0, needed=0)
    world.end(job_id, 256)
    assert world.state(job_id) is JobState.FAILED
    assert decode_comment(accounting_comment(world.cluster, job_id, 0)).full_disk == FullDisk("n1", "/jobs")


def test_node_is_told_which_data_sets_the_waiting_job_needs():
    world = DataWorld(nodes=1)
    version = world.put()
    job_id = submit(world, lines="#FLURM --data corpus")
    world.schedule()
    report_full(world, job_id)
    assert [disk.inputs for disk in world.report("n1").watch] == [[version]]


def test_status_names_a_full_disk_until_it_has_room():
    world = DataWorld(nodes=1)
    turn_away(world, free=0)
    assert list(list_unavailable({"full_disks": full_disks.full_nodes(world.cluster)})) == [
        ("disk full", "jobs find no room on n1; `flurm clean` lists what you can delete")
    ]
    world.report("n1", free=[(ALICE, "/jobs", 2 * GIB)])
    assert full_disks.full_nodes(world.cluster) == []


def test_disk_that_is_too_small_for_one_job_is_not_called_full():
    world = DataWorld(nodes=1)
    turn_away(world)
    assert full_disks.full_nodes(world.cluster) == []


@pytest.mark.parametrize(
    ("reason", "free", "elapsed_s", "resumes"),
    [
        (SPOOL_FULL_REASON, GIB, 60, True),
        (SPOOL_FULL_REASON, 1 << 20, 60, False),
        (SPOOL_FULL_REASON, GIB, 1, False),
        ("new fan", GIB, 60, False),
    ],
)
def test_node_that_was_drained_for_its_spool_resumes_when_it_has_room(reason, free, elapsed_s, resumes):
    world = DataWorld(nodes=1)
    world.do(UpdateNode(0, "n1", "drain", reason, now_s=world.now_s))
    job_id = submit(world)
    world.now_s += elapsed_s
    world.report("n1", spool_free_bytes=free)
    assert world.schedule() == [job_id] * resumes
    assert world.node("n1").reason == (None if resumes else reason)


def test_under_a_slurm_conf_the_node_stays_drained():
    world = DataWorld(nodes=1, settings=LAB.with_(has_lab_defaults=False))
    world.do(UpdateNode(0, "n1", "drain", SPOOL_FULL_REASON, now_s=world.now_s))
    assert not full_disks.has_spool_recovered(world.cluster, world.node("n1"), GIB, world.now_s + 60)


def test_step_that_finds_the_spool_full_does_not_replace_an_earlier_drain():
    world, report = DataWorld(nodes=1), reports.drain(1, "n1", SPOOL_FULL_REASON)
    assert update_node(report.record, world.context("root")).command.reason == SPOOL_FULL_REASON
    world.do(UpdateNode(0, "n1", "drain", "new fan", now_s=world.now_s))
    assert update_node(report.record, world.context("root")) == Done()
