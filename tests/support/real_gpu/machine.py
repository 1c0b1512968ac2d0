"""This machine's GPUs as nvidia-smi shows them, and the Python that has its frameworks."""

import functools
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

PYTHON_VARIABLE = "FLURM_GPU_PYTHON"
"""The Python that has PyTorch and JAX. Only `make gpu` sets it."""
gpu_only = pytest.mark.deselect(when=lambda **_: not os.environ.get(PYTHON_VARIABLE))
"""Marks a test that fills real GPUs, which runs only in `make gpu`."""
PROGRAMS = Path(__file__).with_name("programs")


class Gpu(NamedTuple):
    """One GPU in nvidia-smi."""

    uuid: str
    name: str
    driver: str
    total_mib: int
    used_mib: int
    percent: int


def _query(option: str) -> list[list[str]]:
    argv = ["nvidia-smi", option, "--format=csv,noheader,nounits"]
    output = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=True).stdout
    return [line.split(", ") for line in output.splitlines()]


def list_gpus() -> list[Gpu]:
    """Return the GPUs in the order of the PCI bus."""
    rows = _query("--query-gpu=uuid,name,driver_version,memory.total,memory.used,utilization.gpu")
    return [Gpu(*row[:3], *map(int, row[3:])) for row in rows]


def memory_by_pid() -> dict[int, int]:
    """Return the MiB of each process that computes on a GPU."""
    return {int(pid): int(mib) for pid, mib in _query("--query-compute-apps=pid,used_memory")}


def skip_reason() -> str | None:
    """Return why the tests cannot run here, or None."""
    if shutil.which("nvidia-smi") is None:
        return "needs an NVIDIA GPU, but nvidia-smi is not installed"
    try:
        modes, processes = _query("--query-gpu=mig.mode.current"), _query("--query-compute-apps=pid")
    except subprocess.CalledProcessError as error:
        return f"needs an NVIDIA GPU, but nvidia-smi failed: {(error.stdout + error.stderr).strip()}"
    if ["Enabled"] in modes:
        return "needs GPUs without MIG"
    if processes:
        return f"needs idle GPUs, because the tests fill their memory, but process {processes[0][0]} uses one"
    return None


@functools.cache
def framework_version(module: str) -> tuple[int, ...]:
    """Return the major and minor version of "torch" or "jax", or skip the test if it is not installed."""
    script = f"import importlib.metadata; print(importlib.metadata.version({module!r}))"
    result = subprocess.run([os.environ[PYTHON_VARIABLE], "-c", script], capture_output=True, text=True, check=False)
    if result.returncode:
        pytest.skip(f"needs {module} in {os.environ[PYTHON_VARIABLE]}; choose another Python with GPU_PYTHON=")
    return tuple(map(int, result.stdout.split(".")[:2]))


def python_with(module: str) -> str:
    """Return the Python that has a framework, or skip the test."""
    framework_version(module)
    return os.environ[PYTHON_VARIABLE]


def cuda_program(*arguments: object) -> list[str]:
    """Return the command line of `programs/cuda.py`, which needs only the driver."""
    return [sys.executable, str(PROGRAMS / "cuda.py"), *map(str, arguments)]
