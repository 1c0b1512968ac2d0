"""Requests for several GPU types: per-GPU CPUs, memory and tasks are summed across the types."""

import pytest

from flurm.core.policy import tres
from flurm.core.records.enums import Refusal
from protocol.constants import NO_VAL, MessageType
from protocol.messages import ReservationUpdate
from tests.support.resources.gpu_site import GpuSite

TWO, THREE, FOUR, SIX = (f"gres/gpu:a:{a},gres/gpu:b:{b}" for a, b in ((1, 1), (2, 1), (2, 2), (3, 3)))


def cpus_per_gpu(count):
    return {"cpus_per_tres": f"gres/gpu:{count}"}


def mem_per_gpu(memory_mib):
    return {"mem_per_tres": f"gres/gpu:{memory_mib}"}


def start_job(site, **requested):
    job = site.submit(**{"num_tasks": None} | requested)
    site.wait()
    return site.job(job)


@pytest.mark.parametrize(
    ("requested", "per_node"),
    [
        ({"tres_per_node": THREE} | cpus_per_gpu(2), [6]),
        ({"tres_per_task": TWO, "num_tasks": 2} | cpus_per_gpu(2), [8]),
        ({"tres_per_job": FOUR} | cpus_per_gpu(3), [6, 6]),
        ({"tres_per_job": "gres/gpu:a:2", "tres_per_node": "gres/gpu:b:1"} | cpus_per_gpu(2), [6]),
    ],
    ids=str,
)
def test_cpus_per_gpu_applies_to_every_type(requested, per_node):
    assert [share.held.cpus for share in start_job(GpuSite(), **requested).allocation.shares] == per_node


@pytest.mark.parametrize(
    ("requested", "per_node"),
    [
        ({"tres_per_job": FOUR} | mem_per_gpu(400), [800, 800]),
        ({"tres_per_job": SIX} | mem_per_gpu(300), [900, 900]),
        ({"tres_per_task": TWO, "num_tasks": 2} | mem_per_gpu(300), [600, 600]),
    ],
    ids=str,
)
def test_gpus_are_placed_where_their_memory_fits(requested, per_node):
    assert [share.held.memory_mib for share in start_job(GpuSite(), **requested).allocation.shares] == per_node


def test_node_with_memory_for_only_one_type_is_skipped():
    site = GpuSite()
    start_job(site, required_nodes="g1", memory_per_node_mib=500)
    assert start_job(site, tres_per_node=TWO, **mem_per_gpu(400)).node_names == ("g2",)


def test_more_cpus_than_a_node_has_are_refused():
    assert GpuSite().submit(tres_per_node=FOUR, **cpus_per_gpu(3)) is Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE


def test_requested_tres_equals_allocated_tres():
    site = GpuSite()
    job = start_job(site, tres_per_node=THREE, **cpus_per_gpu(2), **mem_per_gpu(100))
    args = site.cluster, job.spec, "debug"
    assert tres.requested_tres(*args) == tres.allocated_tres(*args, job.allocation)


@pytest.mark.parametrize("gres", [THREE, "gres/gpu:3,gres/scratch:1"])
def test_step_ntasks_per_gpu_counts_all_types(gres):
    site, requested = GpuSite(), {"tres_per_node": gres, "ntasks_per_tres": 2, "num_tasks": 6}
    step = site.create_step(start_job(site, **requested).id, cpus=6, **requested)
    assert [share.tasks for share in step.shares] == [6]


def test_step_is_rejected_if_cpus_cover_only_one_type():
    site = GpuSite()
    job = start_job(site, tres_per_node=TWO, **cpus_per_gpu(1), min_cpus=2)
    assert site.create_step(job.id, tres_per_node=TWO, **cpus_per_gpu(2)) is Refusal.INVALID_GRES


def test_step_gpus_are_placed_where_their_memory_fits():
    site = GpuSite()
    job = start_job(site, tres_per_node=FOUR, min_nodes=2, memory_per_node_mib=900)
    step = site.create_step(job.id, num_tasks=2, cpus=2, min_nodes=2, max_nodes=2, tres_per_job=SIX, **mem_per_gpu(300))
    assert [len(share.gres) for share in step.shares] == [3, 3]


def test_reservation_cpus_are_shared_across_gpu_types():
    site = GpuSite("AccountingStorageTRES=gres/gpu,gres/gpu:a,gres/gpu:b")
    unset = dict.fromkeys(("end_time", "node_cnt", "core_cnt", "max_start_delay", "purge_comp_time"), NO_VAL)
    requested = {"tres_str": "gres/gpu:a=1,gres/gpu:b=1,cpu=4", "start_time": site.now_s, "duration": 60}
    site.send_rpc(
        MessageType.REQUEST_CREATE_RESERVATION, ReservationUpdate(name="r", users="root", **unset | requested), 0
    )
    assert [mask.bit_count() for mask in site.cluster.reservations["r"].cores.values()] == [4]
