"""A TmpFS that does not say how large it is."""

import threading

from flurm.node import inventory


def test_a_node_goes_by_the_last_size_while_its_scratch_hangs(monkeypatch, tmp_path):
    size_mib, back, looks = inventory.hardware(str(tmp_path)).tmp_disk_mib, threading.Event(), []
    monkeypatch.setattr(inventory, "_LOOK_S", 0.05)
    monkeypatch.setattr(inventory.machine, "disk_mib", lambda folder: looks.append(folder) or back.wait(5))
    assert [inventory.hardware(str(tmp_path)).tmp_disk_mib for _ in range(2)] == [size_mib, size_mib]
    assert len(looks) <= 1
    back.set()
