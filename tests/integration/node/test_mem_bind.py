"""Tests of `--mem-bind`: each task's NUMA mask, and that the kernel applies it."""

import subprocess
import sys
from pathlib import Path

import pytest

from flurm.node.mem_bind import numa_mask

TWO_SOCKETS = {0: 0, 1: 0, 2: 1, 3: 1}


@pytest.mark.parametrize(
    ("kind", "bind_list", "masks"),
    [("LOC", "", [2, 2, 2]), ("NONE", "", [3, 3, 3]), ("RANK", "", [1, 2, 1]), ("MAP", "1,0", [2, 1, 2]),
     ("MASK", "0x3,1", [3, 1, 3])],
)  # fmt: skip
def test_numa_masks_of_three_tasks_on_second_socket(kind, bind_list, masks):
    assert [numa_mask(kind, bind_list, local_id, TWO_SOCKETS, {2, 3}) for local_id in range(3)] == masks


def run_with_mem_bind(bind_list):
    """Run a process that binds its memory to the listed NUMA nodes and prints its numa_maps."""
    binding = {"kind": "MAP", "listed": bind_list, "prefers": False}
    program = (
        f"from flurm.node.mem_bind import *; bind_memory({binding}, 'n1', 0, 0); print(*open('/proc/self/numa_maps'))"
    )
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)


@pytest.mark.skipif(not Path("/sys/devices/system/node/node0").exists(), reason="needs NUMA support and /sys")
def test_kernel_applies_memory_binding():
    assert " bind:0 " in run_with_mem_bind("0").stdout


def test_binding_to_missing_numa_node_is_rejected():
    assert "n1 has no memory at NUMA mask" in run_with_mem_bind("900").stderr
