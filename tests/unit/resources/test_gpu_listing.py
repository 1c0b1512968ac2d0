"""The leader's listing of GPUs, who may see it, and GPUs that processes outside FLURM occupy."""

import errno

import msgspec
import pytest

from flurm.bridge.authorization import ANONYMOUS_UID
from flurm.cli.jobs.gpus import format_gpus
from flurm.client.squeue.gpu_column import count_job_gpus
from flurm.core.effects import Rejected, ScheduleSoon
from flurm.core.records.enums import Refusal
from flurm.core.records.gres import Device, Grant
from flurm.sched.diagnostics.pending_reason import explain_pending
from protocol.errno import Errno
from protocol.gpu_samples import GpuJob, GpuReport, OutsideProcess
from protocol.messages import JobInfo
from tests.support.core.world import ALICE, BOB
from tests.support.resources.gpu_world import PYTHON, TWO_GPUS, GpuWorld, sample

ONE_GPU = {"tres_per_node": "gres/gpu:1"}


def states(world):
    return [gpu.state for gpu in world.listing()]


def test_table_shows_jobs_measurements_and_totals_by_model():
    world = GpuWorld(devices=(*TWO_GPUS, Device("gpu", 2, "t4"), Device("gpu", 3, "t4")))
    for user in ("alice", "bob"):
        world.start(tres_per_node="gres/gpu:a100:1", user_name=user)
    world.report(sample(0, 96), sample(1), sample(2, 40, PYTHON), seconds=320)
    assert format_gpus(world.listing(ALICE), world.now_s).splitlines() == [
        "NODE  GPU  MODEL  STATE      JOB  USER   UTIL  MEMORY   IDLE  NOTE",
        "n1    0    a100   allocated  1    alice  96%   0.3/40G  -     -",
        "n1    1    a100   allocated  2    bob    0%    0.3/40G  5:10  idle job ends in 4:50",
        "n1    2    t4     occupied   -    dave   40%   0.3/40G  -     outside FLURM: python (pid 4242)",
        "n1    3    t4     free       -    -      -     -        -     -",
        "",
        "MODEL  TOTAL  ALLOCATED  OCCUPIED  UNAVAILABLE  FREE  UTIL",
        "a100   2      2          0         0            0     48%",
        "t4     2      0          1         0            1     40%",
    ]


@pytest.mark.parametrize(
    ("fields", "count"),
    [
        ({"tres_alloc_str": "cpu=4,gres/gpu=3,gres/gpu:a100=3", "tres_per_node": "gres/gpu:1"}, 3),
        ({"tres_req_str": "cpu=4", "tres_per_node": "gres/nic:1,gres/gpu:a100:2", "num_nodes": 2}, 4),
        ({"tres_per_task": "cpu=2,gres/gpu=2", "num_tasks": 3}, 6),
        ({"tres_per_job": "gres:gpu"}, 1),
        ({"tres_per_node": "gres/gpumem:4"}, 0),
    ],
)
def test_queue_counts_the_gpus_of_a_job(fields, count):
    assert count_job_gpus(JobInfo(**fields)) == count


def test_old_sample_is_not_shown():
    world = GpuWorld()
    world.report(sample(0), seconds=60)
    world.now_s += 60
    assert [(gpu.utilization_percent, gpu.idle_s) for gpu in world.listing()] == [(None, None)] * 2


def test_gpus_that_are_only_counted_are_listed_without_an_index():
    world = GpuWorld(devices=(Device("gpu", count=3),))
    world.start(tres_per_node="gres/gpu:2")
    assert [(gpu.index, len(gpu.jobs)) for gpu in world.listing()] == [(None, 1), (None, 1), (None, 0)]


def test_jobs_that_share_a_gpu_are_all_listed():
    world = GpuWorld(devices=(TWO_GPUS[0], Device("shard", 0, count=4)))
    for _ in range(2):
        world.start(tres_per_node="gres/shard:1")
    assert [[job.job for job in gpu.jobs] for gpu in world.listing()] == [["1", "2"]]


def test_private_jobs_and_outside_processes_of_others_are_hidden():
    world = GpuWorld(devices=(*TWO_GPUS, Device("gpu", 2, "a100")), private_data=("jobs",))
    world.start(user_name="alice", **ONE_GPU)
    world.start(user=BOB, user_name="bob", **ONE_GPU)
    world.report(sample(2, 50, PYTHON))
    assert [(gpu.state, gpu.jobs, gpu.outside) for gpu in world.listing(ALICE)] == [
        ("allocated", (GpuJob("1", "alice", "job"),), ()),
        ("allocated", (), ()),
        ("occupied", (), (OutsideProcess(),)),
    ]
    assert world.listing(PYTHON.uid)[2].outside == world.listing(0)[2].outside == (PYTHON,)


def test_visitor_does_not_learn_whose_outside_process_it_is():
    world = GpuWorld()
    world.report(sample(0, 50, PYTHON))
    assert world.listing(ANONYMOUS_UID)[0].outside == (OutsideProcess(),)


def test_private_nodes_are_listed_only_for_operators():
    world = GpuWorld(private_data=("nodes",))
    assert world.ask("/dev/null/flurm-gpus", uid=ALICE) == Rejected(Refusal.ACCESS_DENIED)
    assert len(world.listing(0)) == 2


def test_user_cannot_send_samples():
    world = GpuWorld()
    data = msgspec.json.encode(GpuReport("n1", 1, (sample(0),)))
    assert world.ask("/dev/null/flurm-gpusamples", data, uid=ALICE) == Rejected(Refusal.USER_ID_MISSING)
    assert world.samples.take_changed() == []


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"\xff", errno.EBADMSG),
        (msgspec.json.encode(GpuReport("n1", 1, (sample(0, 101),))), errno.EBADMSG),
        (msgspec.json.encode(GpuReport("n9", 1, ())), Errno.ESLURM_INVALID_NODE_NAME),
        (b" " * (2 << 20), errno.EBADMSG),
    ],
    ids=["not JSON", "out of range", "unknown node", "too large"],
)
def test_invalid_report_is_refused(data, code):
    assert GpuWorld().ask("/dev/null/flurm-gpusamples", data)[1].return_code == code


def test_occupied_gpu_is_not_allocated_until_it_is_free():
    world = GpuWorld()
    world.report(sample(0, 90, PYTHON), sample(1))
    first, second = world.submit(**ONE_GPU), world.submit(**ONE_GPU)
    assert world.schedule() == [first]
    assert world.job(first).allocation.gres == (Grant("gpu", 1, "a100"),)
    assert "(0 idle; 1 occupied by processes outside FLURM" in explain_pending(
        world.cluster, world.job(second), {}, world.now_s
    )
    world.report(sample(0), sample(1))
    assert world.effects == (ScheduleSoon(),)
    assert world.schedule() == [second]


def test_job_that_waits_for_an_occupied_gpu_does_not_block_others():
    world = GpuWorld()
    world.report(sample(0, 90, PYTHON))
    world.submit(tres_per_node="gres/gpu:2")
    small = world.submit(**ONE_GPU)
    assert world.schedule() == [small]


def test_shards_of_an_occupied_gpu_are_not_allocated():
    world = GpuWorld(devices=(TWO_GPUS[0], Device("shard", 0, count=4)))
    world.report(sample(0, 90, PYTHON))
    world.submit(tres_per_node="gres/shard:1")
    assert world.schedule() == []


def test_gpu_that_is_occupied_during_a_job_is_withheld_after_it():
    world = GpuWorld(devices=TWO_GPUS[:1])
    job_id = world.start(**ONE_GPU)
    world.report(sample(0, 90, PYTHON))
    world.submit(**ONE_GPU)
    world.end(job_id)
    assert (world.schedule(), states(world)) == ([], ["occupied"])


def test_unidentified_process_occupies_only_a_gpu_without_a_job():
    world = GpuWorld()
    world.start(**ONE_GPU)
    world.report(sample(0, 90, OutsideProcess(7)), sample(1, 90, OutsideProcess(8)))
    assert world.node("n1").occupied_gpus == (1,)


def test_new_leader_withholds_a_gpu_until_the_report_is_overdue():
    world = GpuWorld()
    world.report(sample(0, 90, PYTHON))
    world.change_leader()
    world.report(is_lost=True)
    assert states(world) == ["occupied", "free"]
    world.report(is_lost=True, seconds=60)
    assert states(world) == ["free", "free"]


def test_without_the_setting_an_occupied_gpu_is_shown_but_allocated():
    world = GpuWorld(devices=TWO_GPUS[:1], avoid_occupied_gpus=False)
    world.report(sample(0, 90, PYTHON))
    assert states(world) == ["occupied"]
    assert [world.submit(**ONE_GPU)] == world.schedule()
