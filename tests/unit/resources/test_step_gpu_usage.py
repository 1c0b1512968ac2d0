"""A step's GPU usage is measured or absent."""

import os

import pynvml
import pytest

from flurm.node.nvml import client
from flurm.node.stepd.gpu_usage import GpuMeter, attribute_usage
from flurm.portable import IS_LINUX
from tests.support.resources.mock_nvidia import MockNvidia

pytestmark = pytest.mark.skipif(not IS_LINUX, reason="NVML needs Linux")
OWN, NEIGHBOR, FOREIGN = os.getpid(), os.getppid(), 1 << 23
IDLE, ABSENT = [(0, 0, 0)], []


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        ({"processes": f"{OWN} 100 60", "utilization": 60}, [(0, 100, 60)]),
        ({}, IDLE),
        ({"nvmlDeviceGetProcessUtilization": pynvml.NVML_ERROR_NOT_FOUND}, IDLE),
        ({"processes": f"{NEIGHBOR} 100 60", "utilization": 60}, IDLE),
        ({"processes": f"{FOREIGN} 100 60", "utilization": 60}, ABSENT),
        ({"utilization": 60}, ABSENT),
        ({"processes": f"{OWN} 100 60", "nvmlDeviceGetProcessUtilization": pynvml.NVML_ERROR_NOT_SUPPORTED}, ABSENT),
        ({"nvmlDeviceGetComputeRunningProcesses_v3": pynvml.NVML_ERROR_FUNCTION_NOT_FOUND}, ABSENT),
        ({"open": pynvml.NVML_ERROR_NO_PERMISSION}, ABSENT),
    ],
)
def test_step_is_idle_only_if_the_driver_would_have_shown_its_work(tmp_path, monkeypatch, state, expected):
    nvidia = MockNvidia(tmp_path / "lib", tmp_path).activate(monkeypatch)
    nvidia.add_gpus(0)
    nvidia.set(0, **state)
    assert attribute_usage(client.query("usage", 60, 10), {0: {OWN}}) == expected


def test_unmeasurable_gpu_of_another_job_does_not_hide_a_steps_usage():
    gpus = [{"is_busy": True, "processes": [(OWN, 100, 60)]}, {"is_busy": True, "processes": None}]
    assert attribute_usage(gpus, {0: {OWN}}) == [(0, 100, 60)]


@pytest.mark.parametrize(("measured_s", "expected"), [(5, ABSENT), (95, IDLE)])
def test_samples_of_a_programs_start_do_not_stand_for_its_whole_run(measured_s, expected):
    meter = GpuMeter()
    meter.record(IDLE, measured_s)
    meter.record(ABSENT, 100)
    assert meter.totals() == expected
