"""The wait for the GPU memory of an ended job, on its node and on the leader."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from flurm.cli.jobs.gpus import format_gpus
from flurm.node.daemon import gpu_events
from flurm.node.daemon.job_state import NodeJob
from flurm.node.gres.release import ReleaseCheck, Wait
from flurm.sched.diagnostics.pending_reason import explain_pending
from protocol.gpu_samples import GpuSample, OutsideProcess
from tests.support.resources.gpu_world import PYTHON, TWO_GPUS, GpuWorld, sample

CLEAN, KEPT = GpuSample(0), GpuSample(1, unreleased_mib=8000, outside=(OutsideProcess(7), PYTHON))
WAITS = {1: Wait(frozenset({0}), since_s=100), 2: Wait(frozenset({0, 1}), since_s=100)}
UNRELEASED = replace(sample(0), unreleased_mib=8000)


def check(*samples, waits=WAITS, reported=(), overdue_s=0):
    return ReleaseCheck.of(samples, waits.values(), frozenset(reported), overdue_s)


def test_job_waits_until_all_of_its_own_gpus_are_released():
    assert check(CLEAN, KEPT).finished(WAITS) == [1]
    assert check(CLEAN, GpuSample(1)).finished(WAITS) == [1, 2]


def test_job_does_not_wait_for_a_gpu_that_cannot_be_measured():
    assert check().finished(WAITS) == [1, 2]


def test_memory_is_reported_only_after_kill_wait_and_not_as_a_process_outside_flurm():
    assert check(KEPT, overdue_s=99).to_report(KEPT) == replace(KEPT, unreleased_mib=0)
    assert check(KEPT, overdue_s=100).to_report(KEPT) == replace(KEPT, outside=(PYTHON,))


@pytest.mark.parametrize(("overdue_s", "withheld", "finished"), [(100, (), [1]), (99, (1,), [1]), (100, (1,), [1, 2])])
def test_overdue_job_leaves_once_the_leader_withholds_its_gpu(overdue_s, withheld, finished):
    assert check(CLEAN, KEPT, overdue_s=overdue_s).finished(WAITS, withheld) == finished


@pytest.mark.parametrize(("samples", "reported"), [([KEPT], {1}), ([], {1}), ([GpuSample(1)], set())])
def test_gpu_is_reported_after_its_job_has_left_until_it_is_measured_as_released(samples, reported):
    assert check(*samples, waits={}, reported={1}).reported == reported


@pytest.mark.parametrize(("has_slurm_conf", "awaited"), [(False, {"/dev/nvidia0"}), (True, set())])
def test_site_with_a_slurm_conf_does_not_wait(has_slurm_conf, awaited):
    env = SimpleNamespace(settings=SimpleNamespace(has_slurm_conf=has_slurm_conf))
    steps, job = SimpleNamespace(system=SimpleNamespace(env=env)), NodeJob(1000)
    gpu_events.note_gpus(steps, job, {"files": ["/dev/nvidia0"], "is_part": False})
    assert job.gpu_files == awaited


@pytest.mark.parametrize("avoids_occupied", [False, True])
def test_unreleased_gpu_is_withheld_and_explained_until_it_is_released(avoids_occupied):
    world = GpuWorld(devices=TWO_GPUS[:1], avoid_occupied_gpus=avoids_occupied)
    world.report(UNRELEASED)
    job_id = world.submit(tres_per_node="gres/gpu:1")
    world.change_leader()
    world.decide()
    assert world.schedule() == []
    why = explain_pending(world.cluster, world.job(job_id), {}, world.now_s)
    assert "(0 idle; 1 occupied by the memory of an ended job, which the driver has not released" in why
    world.report(UNRELEASED)
    assert "the driver has not released 8,000 MiB of an ended job" in format_gpus(world.listing(), world.now_s)
    world.report(sample(0))
    assert world.schedule() == [job_id]
