"""--mem-bind: which NUMA nodes a task gets, and that the kernel takes it."""

import subprocess
import sys
from pathlib import Path

import pytest

from flurm.node.mem_bind import numa_mask

TWO_SOCKETS = {0: 0, 1: 0, 2: 1, 3: 1}


@pytest.mark.parametrize(
    ("kind", "listed", "masks"),
    [("LOC", "", [2, 2, 2]), ("NONE", "", [3, 3, 3]), ("RANK", "", [1, 2, 1]), ("MAP", "1,0", [2, 1, 2]),
     ("MASK", "0x3,1", [3, 1, 3])],
)  # fmt: skip
def test_three_tasks_on_the_second_socket(kind, listed, masks):
    assert [numa_mask(kind, listed, local, TWO_SOCKETS, {2, 3}) for local in range(3)] == masks


def bound(listed):
    wish = {"kind": "MAP", "listed": listed, "prefers": False}
    program = (
        f"from flurm.node.mem_bind import *; bind_memory({wish}, 'n1', 0, 0); print(*open('/proc/self/numa_maps'))"
    )
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)


@pytest.mark.skipif(not Path("/proc/self/numa_maps").exists(), reason="this kernel knows no NUMA")
def test_the_kernel_binds():
    assert " bind:0 " in bound("0").stdout


def test_memory_that_the_node_has_not_is_refused():
    assert "n1 has no memory at NUMA mask" in bound("900").stderr
