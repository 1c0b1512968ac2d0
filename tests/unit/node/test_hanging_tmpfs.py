"""Tests hardware discovery when querying the size of TmpFS hangs."""

import threading

from flurm.node import inventory


def test_last_known_size_is_reported_while_tmpfs_hangs(monkeypatch, tmp_path):
    size_mib, released, queries = inventory.detect_hardware(str(tmp_path)).tmp_disk_mib, threading.Event(), []
    monkeypatch.setattr(inventory, "_DISK_PROBE_TIMEOUT_S", 0.05)
    monkeypatch.setattr(inventory.machine, "disk_mib", lambda directory: queries.append(directory) or released.wait(5))
    assert [inventory.detect_hardware(str(tmp_path)).tmp_disk_mib for _ in range(2)] == [size_mib, size_mib]
    assert len(queries) <= 1
    released.set()
