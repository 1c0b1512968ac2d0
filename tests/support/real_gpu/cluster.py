"""A temporary cluster of this machine with the settings of a new lab. It changes nothing on the host."""

import contextlib
import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

import flurm.testing
from flurm.config.managed.new_cluster import with_defaults
from flurm.node.cgroups import MOUNT, Cgroup
from tests.support.flurmd.commands import FLURM
from tests.support.real_gpu.machine import list_gpus
from tests.support.waiting import poll, wait_until

TIMEOUT_S = 60
KILL_WAIT_S = 3
MEMORY_PER_GPU_MIB = 16 << 10


class GpuCluster:
    """One node that detects the machine's GPUs. Commands run in `directory`."""

    def __init__(self, config: Path, directory: Path, memory_mib: int) -> None:
        self.config, self.directory, self.memory_mib = config, directory, memory_mib

    def flurm(self, *arguments: object, check: bool = True) -> str:
        """Run a `flurm` command, and return its output."""
        environment = os.environ | {"FLURM_CONF": str(self.config)}
        result = subprocess.run(
            [FLURM, *map(str, arguments)], env=environment, cwd=self.directory, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
        )  # fmt: skip
        assert not (check and result.returncode), f"{arguments}: {result.stdout}{result.stderr}"
        return result.stdout

    def submit(self, *arguments: object) -> str:
        """Submit a job, and return its ID."""
        return self.flurm("submit", "--parsable", *arguments).strip()

    def wait_for_output(self, job_id: str, pattern: str) -> re.Match[str]:
        """Wait until a job has printed something."""
        output = self.directory / f"slurm-{job_id}.out"
        match = poll(lambda: output.exists() and re.search(pattern, output.read_text()), TIMEOUT_S / 2)
        assert match, f"job {job_id} has not printed {pattern!r}: {self.flurm('why', job_id)}"
        return match

    def state(self, job_id: str) -> str:
        """Return the state of a job."""
        return self.flurm("squeue", "-h", "-t", "all", "-j", job_id, "-o", "%T").strip()

    def gpus(self) -> list[dict[str, Any]]:
        """Return the listing of `flurm gpus`."""
        return json.loads(self.flurm("gpus", "--json"))["gpus"]

    def wait_until_free(self) -> None:
        """Cancel all jobs, and wait until every GPU is free."""
        self.flurm("scancel", "--me")
        wait_until(lambda: {gpu["state"] for gpu in self.gpus()} == {"free"}, TIMEOUT_S)

    def logs(self) -> str:
        """Return the last lines of the daemons' logs."""
        files = sorted(self.config.parent.glob("*.log"))
        return "\n".join(line for file in files for line in file.read_text().splitlines()[-25:])


@contextlib.contextmanager
def start_cluster(directory: Path, *, uses_cgroups: bool) -> Iterator[GpuCluster]:
    """Run a cluster during the block."""
    count = len(list_gpus())
    memory_mib = min(MEMORY_PER_GPU_MIB * count, psutil.virtual_memory().total >> 20)
    settings = with_defaults(f"[flurm]\nkill_wait = {KILL_WAIT_S}\n").removeprefix("[flurm]\n")
    with contextlib.ExitStack() as stack:
        group = stack.enter_context(_delegated_cgroup()) if uses_cgroups else None
        with _inside(group) if group else contextlib.nullcontext():
            config = stack.enter_context(
                flurm.testing.run_cluster(cpus=max(os.process_cpu_count(), 8 * count), mem=memory_mib, toml=settings)
            )
        cluster = GpuCluster(config, directory, memory_mib)
        wait_until(lambda: any(gpu["memory_total_mib"] for gpu in cluster.gpus()), TIMEOUT_S)
        yield cluster


@contextlib.contextmanager
def _delegated_cgroup() -> Iterator[Cgroup]:
    """Create the cgroups of a systemd service with Delegate=yes, and yield the one for its daemons."""
    service = Cgroup(MOUNT / f"gpu-test-{os.getpid()}")
    if not ((MOUNT / "cgroup.controllers").exists() and os.access(MOUNT, os.W_OK)):
        pytest.skip("needs root and cgroup v2")
    service.create()
    try:
        os.setxattr(service.path, "trusted.delegate", b"1")
        daemons = Cgroup(service.path / "daemon")
        daemons.create()
        yield daemons
    finally:
        poll(lambda: not service.read_counter("cgroup.events", "populated"), TIMEOUT_S / 2)
        service.remove()


@contextlib.contextmanager
def _inside(group: Cgroup) -> Iterator[None]:
    """Move this process into a cgroup during the block, so that its new children stay there."""
    original = Cgroup(MOUNT / Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip())
    group.add_process()
    try:
        yield
    finally:
        original.add_process()
