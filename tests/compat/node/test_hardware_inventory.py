"""Tests of hardware discovery, compared with `slurmd -C` if slurmd is installed."""

import os
import re
import shutil
import subprocess

import pytest

from flurm.node import inventory


@pytest.mark.slurm
@pytest.mark.skipif(shutil.which("slurmd") is None, reason="needs slurmd")
def test_hardware_matches_slurmd():
    printed = subprocess.run(["slurmd", "-C"], capture_output=True, text=True, check=True).stdout
    slurmd_values = dict(re.findall(r"(\w+)=(\S+)", printed))
    hardware = inventory.detect_hardware()
    assert {
        "NodeName": hardware.hostname,
        "CPUs": str(hardware.cpus),
        "Boards": str(hardware.boards),
        "SocketsPerBoard": str(hardware.sockets),
        "CoresPerSocket": str(hardware.cores_per_socket),
        "ThreadsPerCore": str(hardware.threads_per_core),
        "RealMemory": str(hardware.real_memory_mib),
    } == {name: value for name, value in slurmd_values.items() if name != "UpTime"}


def test_every_usable_processor_belongs_to_one_core():
    cpus = [cpu for core in inventory.core_cpus() for cpu in core]
    assert sorted(cpus) == sorted(os.sched_getaffinity(0))


def test_sockets_cores_and_threads_multiply_to_cpu_count():
    hardware = inventory.detect_hardware()
    assert hardware.sockets * hardware.cores_per_socket * hardware.threads_per_core == hardware.cpus


def test_boot_time_matches_proc_stat():
    vitals = inventory.read_host_status()
    with open("/proc/stat") as stream:
        boot_time_s = next(int(line.split()[1]) for line in stream if line.startswith("btime"))
    assert abs(vitals.boot_time_s - boot_time_s) <= 2
    assert 0 < vitals.free_memory_mib <= inventory.detect_hardware().real_memory_mib
