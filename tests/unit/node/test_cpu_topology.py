"""Sockets, cores and threads are counted from the kernel's sibling lists, for registration and for CPU binding."""

import pytest

from flurm.config import Config
from flurm.config.machine import detect_machine
from flurm.node.daemon.settings import build_flurmd_settings
from flurm.node.inventory import detect_hardware
from flurm.portable import machine


def use_cpus(monkeypatch, root, siblings, *, sockets=1, file="core_cpus_list"):
    """Describe one CPU for each sibling list. As on an ARM board, `core_id` repeats in every cluster of two cores."""
    for cpu, text in enumerate(siblings):
        (directory := root / f"cpu{cpu}/topology").mkdir(parents=True)
        for name, value in {file: text, "core_id": cpu % 2, "physical_package_id": cpu % sockets}.items():
            (directory / name).write_text(f"{value}\n")
    monkeypatch.setattr(machine, "CPU_ROOT", root)
    monkeypatch.setattr(machine, "usable_cpus", lambda: set(range(len(siblings))))


@pytest.mark.parametrize("file", ["core_cpus_list", "thread_siblings_list"])
@pytest.mark.parametrize(
    ("siblings", "sockets", "topology", "cores"),
    [
        (["0", "1", "2", "3"], 1, (1, 4, 1), ((0,), (1,), (2,), (3,))),
        (["0,4", "1,5", "2,6", "3,7"] * 2, 2, (2, 2, 2), ((0, 4), (2, 6), (1, 5), (3, 7))),
        (["0-1", "0-1", "2", "3"], 1, (1, 4, 1), ((0, 1), (2,), (3,))),
        (["", ""], 1, (1, 2, 1), ((0,), (1,))),
    ],
    ids=["arm", "two sockets", "hybrid", "unknown"],
)
def test_cores_come_from_sibling_lists(monkeypatch, tmp_path, file, siblings, sockets, topology, cores):
    use_cpus(monkeypatch, tmp_path, siblings, sockets=sockets, file=file)
    for host in (detect_hardware(), detect_machine()):
        assert (host.cpus, host.sockets, host.cores_per_socket, host.threads_per_core) == (len(siblings), *topology)
    assert build_flurmd_settings(Config(), own_uid=0).core_cpus == cores
