"""Tests of the built-in checks of mounts, disks and GPUs."""

import os
import threading

import pynvml
import pytest

from flurm.node.gres.detect import GpuHost, detect_gpus
from flurm.node.gres.health import GpuChecker
from flurm.node.health_checks import HealthCheckRunner
from flurm.slurm.gres_device import GresDevice
from protocol.node_health import HealthChecks
from tests.support.resources.mock_nvidia import CRASHES, MockNvidia


def test_each_problem_is_named(tmp_path):
    checks = HealthChecks(("/", str(tmp_path), f"{tmp_path}/absent"), (str(tmp_path),), 1 << 50, gpus=2)
    devices = [GresDevice(files=("/dev/null",)), GresDevice(files=(f"{tmp_path}/nvidia1",))]
    unmounted, absent, full, gpus = HealthCheckRunner().run(checks, devices)
    assert unmounted == f"mount {tmp_path}: not mounted"
    assert absent == f"mount {tmp_path}/absent: No such file or directory"
    assert full.endswith(f"MiB free, {1 << 50} MiB required")
    assert gpus.startswith("GPUs: 1 of 2 present")


def test_hung_mount_fails_and_occupies_only_one_thread(monkeypatch):
    server_is_back, runner, before = threading.Event(), HealthCheckRunner(), {*threading.enumerate()}
    monkeypatch.setattr(os, "statvfs", lambda path: server_is_back.wait(60))
    for _ in range(3):
        assert runner.run(HealthChecks(("/",), timeout_s=0.01)) == ("mount /: not responding",)
    assert sum("health check" in thread.name for thread in {*threading.enumerate()} - before) == 1
    server_is_back.set()
    assert runner.run(HealthChecks(("/",))) == ()


@pytest.fixture
def nvidia(tmp_path, monkeypatch):
    nvidia = MockNvidia(tmp_path / "lib", tmp_path).activate(monkeypatch)
    nvidia.add_gpus(1, 0)
    return nvidia


def check(nvidia, checker=None, **options):
    """Check the two GPUs, which are known only by their files, as in gres.conf."""
    devices = [GresDevice(files=(f"{nvidia.root}/dev/nvidia{minor}",)) for minor in (1, 0)]
    return (checker or GpuChecker(nvidia.root)).check(HealthChecks(**{"gpus": 2} | options), devices)


@pytest.mark.parametrize(
    ("name", "value", "problem"),
    [
        ("ecc", 2, "has 2 uncorrected ECC errors"),
        ("remapping_failed", 1, "cannot remap its faulty memory"),
        ("recovery_action", 2, "needs a reboot"),
        ("open", pynvml.NVML_ERROR_GPU_IS_LOST, "failed (GPU is lost)"),
        ("nvmlDeviceGetTotalEccErrors", pynvml.NVML_ERROR_GPU_IS_LOST, "failed (GPU is lost)"),
        ("nvmlDeviceGetTotalEccErrors", pynvml.NVML_ERROR_NOT_SUPPORTED, None),
        ("nvmlDeviceGetRemappedRows", pynvml.NVML_ERROR_UNKNOWN, None),
    ],
)
def test_errors_of_an_nvidia_gpu(nvidia, name, value, problem):
    nvidia.set(1, **{name: value})
    assert check(nvidia) == (problem and f"GPU 1 (0000:01:00.0) {problem}")


@pytest.mark.parametrize(
    ("status", "problem"),
    [
        (pynvml.NVML_ERROR_DRIVER_NOT_LOADED, "NVML failed (Driver Not Loaded)"),
        (CRASHES, "the NVML query ended with status -6"),
    ],
)
def test_errors_of_the_nvidia_driver(nvidia, status, problem):
    nvidia.set(nvmlInitWithFlags=status)
    assert check(nvidia) == problem


def test_gpus_pass_on_a_host_without_nvml(nvidia, monkeypatch):
    monkeypatch.setattr("flurm.node.nvml.client.is_installed", lambda: False)
    nvidia.set(ecc=1)
    assert check(nvidia) is None


def test_gpus_that_are_not_scheduled_are_not_checked(nvidia):
    nvidia.set(0, open=pynvml.NVML_ERROR_GPU_IS_LOST)
    nvidia.log_xid(0, 79)
    assert check(nvidia, gpus=1, gpu_indexes=(1,)) is None
    assert (
        GpuChecker(nvidia.root).check(HealthChecks(gpus=1), [GresDevice(files=(f"{nvidia.root}/dev/nvidia0",))]) is None
    )


def test_all_gpus_are_checked_if_only_their_count_is_known(nvidia):
    nvidia.set(1, ecc=1)
    assert "GPU 1" in GpuChecker(nvidia.root).check(HealthChecks(gpus=2), [GresDevice(count=2)])


def test_wsl_gpu_is_checked_by_uuid(tmp_path, monkeypatch):
    nvidia = MockNvidia(tmp_path / "lib", tmp_path).activate(monkeypatch)
    nvidia.add_gpus(0, is_wsl=True)
    nvidia.set(nvmlDeviceGetPciInfo_v3=pynvml.NVML_ERROR_NOT_SUPPORTED, ecc=1)
    devices = detect_gpus(GpuHost(root=tmp_path))
    assert GpuChecker(tmp_path).check(HealthChecks(gpus=1), devices) == "GPU 0 has 1 uncorrected ECC errors"


def test_xid_events_of_applications_are_ignored(nvidia):
    for xid in (13, 31, 43, 45, 68, 94, 109):
        nvidia.log_xid(0, xid)
    assert check(nvidia) is None


def test_fatal_xid_remains_until_the_node_is_resumed(nvidia):
    checker, problem = GpuChecker(nvidia.root), "GPU 1 (0000:01:00.0) had Xid 119 (GSP timeout) and needs a reboot"
    nvidia.log_xid(1, 119)
    assert check(nvidia, checker) == check(nvidia, checker) == problem  # The first report was lost.
    checker.mark_reported()
    assert check(nvidia, checker, is_in_service=False) == problem
    assert check(nvidia, checker) is None
    nvidia.log_xid(1, 119)
    assert check(nvidia, checker) == problem


def test_fatal_xid_ends_when_the_gpu_has_been_reset(nvidia):
    checker = GpuChecker(nvidia.root)
    nvidia.log_xid(0, 95)
    nvidia.set(0, recovery_action=1)
    assert check(nvidia, checker).endswith("had Xid 95 (uncontained memory error) and needs a reset")
    nvidia.set(0, recovery_action=0)
    assert check(nvidia, checker, is_in_service=False) is None


def test_old_xid_counts_after_a_restart_only_if_the_node_is_still_drained(nvidia, monkeypatch):
    monkeypatch.setattr("flurm.node.gres.xid.RECENT_S", 1)
    nvidia.log_xid(0, 79, age_s=2)
    assert check(nvidia) is None
    assert "Xid 79" in check(nvidia, is_in_service=False)


def test_errors_of_scheduled_amd_gpus(tmp_path):
    for minor, count in ((128, 0), (129, 3), (130, 4)):
        (directory := tmp_path / f"sys/class/drm/renderD{minor}/device/ras").mkdir(parents=True)
        (directory / "umc_err_count").write_text(f"ue: {count}\nce: 7\n")
        (tmp_path / f"renderD{minor}").touch()
    devices = [GresDevice(files=(f"{tmp_path}/renderD{minor}",)) for minor in (128, 129)]
    assert GpuChecker(tmp_path).check(HealthChecks(gpus=2), devices) == "GPU 1 has 3 uncorrected ECC errors"


@pytest.mark.parametrize("instance", ["GPU-I:05", "GPU-I:01 GPU-CI:02"])
def test_fatal_xid_of_a_mig_instance_counts_for_its_gpu(nvidia, instance):
    nvidia.log_xid(1, 119, instance=instance)
    assert "GPU 1 (0000:01:00.0) had Xid 119" in check(nvidia)
