"""FLURM on real NVIDIA GPUs, compared with nvidia-smi."""

import os
import re
import shlex
import socket
import subprocess

import pytest

from flurm.node.gres.frameworks import CONTEXT_MIB
from flurm.node.gres.host import model_to_type
from tests.support.real_gpu.cluster import TIMEOUT_S
from tests.support.real_gpu.machine import (
    PROGRAMS,
    cuda_program,
    framework_version,
    gpu_only,
    list_gpus,
    memory_by_pid,
    python_with,
)
from tests.support.waiting import poll, wait_until

pytestmark = gpu_only
without_cgroups = pytest.mark.deselect(when=lambda running_cluster, **_: running_cluster != "without cgroups")
with_cgroups = pytest.mark.deselect(when=lambda running_cluster, **_: running_cluster != "with cgroups")
TOLERANCE_MIB = 64


def share_mib(gpus, fraction):
    return int(fraction * min(gpu.total_mib for gpu in gpus))


def occupy_other_gpus(cluster, gpus):
    """Leave only one GPU for the test's jobs."""
    if len(gpus) > 1:
        cluster.wait_for_output(cluster.submit("--gpus", len(gpus) - 1, "echo started; sleep 999"), "started")


@without_cgroups
def test_detection_finds_the_gpus_of_nvidia_smi(cluster, gpus):
    listed = wait_until(lambda: [gpu for gpu in cluster.gpus() if gpu["memory_total_mib"]], TIMEOUT_S)
    expected = [(model_to_type(gpu.name), gpu.total_mib, "free") for gpu in gpus]
    assert [(gpu["model"], gpu["memory_total_mib"], gpu["state"]) for gpu in listed] == expected
    assert f"gpu:{model_to_type(gpus[0].name)}:" in cluster.flurm("nodes", "detect")


def test_doctor_passes_every_gpu(cluster):
    report = " ".join(cluster.flurm("doctor", "--cluster", check=False).split())
    assert "ok gpus CUDA shows each job exactly its own device" in report
    assert not re.search("(failure|warning) gpus|not checked: (the )?GPU", report)


def test_each_job_sees_exactly_its_gpu(cluster, gpus):
    script = f"{shlex.join(cuda_program('list'))}; echo index $SLURM_JOB_GPUS; sleep 999"
    jobs = [cluster.submit("--gpus", 1, script) for _ in gpus]
    outputs = [cluster.wait_for_output(job_id, r"(?s)(.*)index (\d+)\n") for job_id in jobs]
    assert {int(match[2]): match[1].split() for match in outputs} == {n: [gpu.uuid] for n, gpu in enumerate(gpus)}


def test_job_without_gpus_sees_none(cluster):
    assert cluster.flurm("run", *cuda_program("list")) == ""


@with_cgroups
@pytest.mark.parametrize("count", [0, 1])
def test_job_that_ignores_its_variable_can_open_only_its_gpus(cluster, count):
    output = cluster.flurm("run", "--gpus", count, "env", "-u", "CUDA_VISIBLE_DEVICES", *cuda_program("list"))
    assert len(output.split()) == count


@without_cgroups
def test_listing_and_accounting_agree_with_nvidia_smi(cluster, gpus, tmp_path):
    program = python_with("torch"), PROGRAMS / "torch_busy.py", share_mib(gpus, 0.2), tmp_path / "end"
    job_id = cluster.submit("--gpus", 1, *program)
    process_mib = memory_by_pid()[int(cluster.wait_for_output(job_id, r"process (\d+)\n")[1])]

    def find_busy():
        return [gpu for gpu in cluster.gpus() if gpu["jobs"] and (gpu["utilization_percent"] or 0) >= 80]

    def usage(command):
        text = cluster.flurm(command, "-nP", "-j", f"{job_id}.batch", "-o", "TRESUsageInTot", "--noconvert")
        return dict(re.findall(r"gres/(gpu\w+)=([^,\s]+)", text))

    (listed,) = wait_until(find_busy, TIMEOUT_S / 2)
    real = list_gpus()[listed["index"]]
    assert listed["memory_used_mib"] == pytest.approx(real.used_mib, abs=TOLERANCE_MIB)
    assert listed["utilization_percent"] == pytest.approx(real.percent, abs=20)
    assert listed["outside"] == []
    poll(lambda: int(usage("sstat").get("gpuutil", 0)) >= 40, TIMEOUT_S / 2)
    (tmp_path / "end").touch()
    cluster.flurm("wait", job_id)
    recorded = wait_until(lambda: usage("sacct"), TIMEOUT_S)
    print(real, listed, process_mib, recorded)
    assert int(recorded["gpumem"]) >> 20 == pytest.approx(process_mib, abs=TOLERANCE_MIB)
    assert 40 <= int(recorded["gpuutil"]) <= 100  # The mean includes the start of PyTorch.


@without_cgroups
def test_gpu_of_a_process_outside_flurm_is_not_allocated_until_it_ends(cluster, gpus, tmp_path):
    with subprocess.Popen(cuda_program("hold", 256, "--until", tmp_path / "end")) as outside:
        try:
            (gpu,) = wait_until(lambda: [gpu for gpu in cluster.gpus() if gpu["state"] == "occupied"], TIMEOUT_S / 2)
            assert [(process["pid"], process["uid"]) for process in gpu["outside"]] == [(outside.pid, os.getuid())]
            job_id = cluster.submit("--gpus", len(gpus), "true")
            wait_until(lambda: "occupied by processes outside FLURM" in cluster.flurm("why", job_id), TIMEOUT_S / 2)
        finally:
            (tmp_path / "end").touch()
    cluster.flurm("wait", job_id)


def test_nccl_works_under_torchrun(cluster, gpus):
    torchrun = python_with("torch"), "-m", "torch.distributed.run", f"--nproc_per_node={len(gpus)}"
    output = cluster.flurm("run", "--gpus", len(gpus), *torchrun, PROGRAMS / "torch_nccl.py")
    assert output.count(f"{len(gpus)} ranks took part") == len(gpus)


def test_data_loader_fits_in_the_default_memory(cluster, gpus):
    size_mib = cluster.memory_mib // len(gpus) // 5
    output = cluster.flurm("run", "--gpus", 1, python_with("torch"), PROGRAMS / "torch_loader.py", size_mib)
    assert f"read {size_mib} MiB" in output


@without_cgroups
@pytest.mark.parametrize("framework", ["jax", "torch"])
def test_unchanged_programs_share_a_gpu_and_stay_within_their_parts(cluster, gpus, tmp_path, framework):
    if framework == "torch" and framework_version("torch") < (2, 10):
        pytest.skip("needs PyTorch 2.10, which can be limited by a variable")
    occupy_other_gpus(cluster, gpus)
    part_mib = next(gpu["memory_total_mib"] for gpu in cluster.gpus() if gpu["state"] == "free") // 4
    program = python_with(framework), PROGRAMS / "framework_part.py", framework, part_mib // 64, tmp_path
    jobs = [cluster.submit("--gpus", 0.25, *program) for _ in range(4)]
    pids = [int(cluster.wait_for_output(job_id, r"process (\d+)\n")[1]) for job_id in jobs]
    small_mib = memory_by_pid()
    (tmp_path / "fill").touch()
    allocated_mib = [int(cluster.wait_for_output(job_id, r"allocated (\d+) MiB")[1]) for job_id in jobs]
    full_mib = memory_by_pid()
    print(f"part {part_mib}, at first {small_mib}, allocated {allocated_mib}, then {full_mib}")
    assert all(small_mib[pid] < part_mib / 2 and full_mib[pid] <= part_mib for pid in pids)
    assert min(allocated_mib) >= 0.8 * (part_mib - CONTEXT_MIB)
    (tmp_path / "end").touch()
    cluster.flurm("wait", *jobs)


@without_cgroups
def test_job_that_fails_beside_an_overdrawing_job_runs_again(cluster, gpus, tmp_path):
    occupy_other_gpus(cluster, gpus)
    total_mib = next(gpu["memory_total_mib"] for gpu in cluster.gpus() if gpu["state"] == "free")
    modest = cluster.submit("--gpus", 0.5, *cuda_program("hold", total_mib * 2 // 5, "--after", tmp_path / "taken"))
    cluster.wait_for_output(modest, "started")
    greedy = cluster.submit("--gpus", 0.25, *cuda_program("hold", total_mib * 3 // 4, "--until", tmp_path / "never"))
    cluster.wait_for_output(greedy, "holding")
    (tmp_path / "taken").touch()
    cluster.flurm("wait", modest)
    assert f"failed while job {greedy} exceeded its part" in cluster.flurm("why", modest)
    assert cluster.state(greedy) == "FAILED"


def test_next_job_can_fill_the_gpu_of_a_cancelled_job(cluster, gpus, tmp_path):
    arguments = "--gpus", len(gpus), *cuda_program("hold", share_mib(gpus, 0.8))
    first = cluster.submit(*arguments, "--until", tmp_path / "never")
    cluster.wait_for_output(first, "holding")
    second = cluster.submit(*arguments)
    cluster.flurm("cancel", first)
    cluster.flurm("wait", second)


@without_cgroups
def test_next_job_waits_while_the_driver_keeps_the_memory_and_is_told_why(cluster, gpus):
    arguments = "--gpus", len(gpus), *cuda_program("hold", size_mib := share_mib(gpus, 0.8))
    with socket.create_server(address := str(cluster.config.with_name("lend")), family=socket.AF_UNIX) as server:
        server.settimeout(TIMEOUT_S / 2)
        first, second = cluster.submit(*arguments, "--lend", address), cluster.submit(*arguments)
        with server.accept()[0] as connection:
            fds = socket.recv_fds(connection, 1, 250)[1]
    try:
        wait_until(lambda: "which the driver has not released" in cluster.flurm("why", second), TIMEOUT_S / 2)
        assert (cluster.state(first), cluster.state(second)) == ("COMPLETED", "PENDING")
        unreleased_mib = re.search(r"the driver has not released ([\d,]+) MiB", cluster.flurm("gpus"))[1]
        assert size_mib <= int(unreleased_mib.replace(",", "")) <= max(gpu.used_mib for gpu in list_gpus())
    finally:
        for fd in fds:
            os.close(fd)
    cluster.flurm("wait", second)
