"""Tests of the built-in checks of mounts, disks and GPUs."""

import os
import threading

import pynvml
import pytest

from flurm.node.gres.device import GresDevice
from flurm.node.gres.health import check_gpus
from flurm.node.health_checks import HealthCheckRunner
from protocol.node_health import HealthChecks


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


@pytest.mark.parametrize(
    ("function", "result", "problem"),
    [
        ("DeviceGetTotalEccErrors", 2, "GPU 0 has 2 uncorrected ECC errors"),
        ("DeviceGetTotalEccErrors", pynvml.NVMLError(pynvml.NVML_ERROR_NOT_SUPPORTED), None),
        ("DeviceGetRemappedRows", (0, 8, 0, 1), "GPU 0 cannot remap its faulty memory"),
        ("DeviceGetHandleByIndex", pynvml.NVMLError(pynvml.NVML_ERROR_GPU_IS_LOST), "GPU 0 failed (GPU is lost)"),
        ("Init", pynvml.NVMLError(pynvml.NVML_ERROR_LIBRARY_NOT_FOUND), None),
        ("Init", pynvml.NVMLError(pynvml.NVML_ERROR_DRIVER_NOT_LOADED), "NVML failed (Driver Not Loaded)"),
    ],
)
def test_nvidia_errors(tmp_path, monkeypatch, function, result, problem):
    def answer(value):
        if isinstance(value, Exception):
            raise value
        return value

    (tmp_path / "proc/driver/nvidia").mkdir(parents=True)
    healthy = dict.fromkeys(("Init", "Shutdown", "DeviceGetHandleByIndex", "DeviceGetTotalEccErrors"), 0)
    for name, value in (healthy | {"DeviceGetCount": 1, "DeviceGetRemappedRows": (0,) * 4, function: result}).items():
        monkeypatch.setattr(pynvml, f"nvml{name}", lambda *_, value=value: answer(value))
    assert check_gpus(1, [GresDevice()], tmp_path) == problem


def test_amd_errors(tmp_path):
    for card, count in (("card0", 0), ("card1", 3)):
        (directory := tmp_path / f"sys/class/drm/{card}/device/ras").mkdir(parents=True)
        (directory / "umc_err_count").write_text(f"ue: {count}\nce: 7\n")
    assert check_gpus(1, [GresDevice()], tmp_path) == "card1 has 3 uncorrected ECC errors"
