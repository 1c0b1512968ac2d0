"""Tests of binding a step's tasks to CPUs.

The first eight cases were observed with slurmd 22.05 and task/affinity.
"""

import pytest

from flurm.node.cpu_bind import CpuBindError, compute_cpu_binding
from protocol.constants import CpuBindType as Bind


@pytest.mark.parametrize(
    ("bind_type", "bind_list", "cpu_ids", "tasks", "cpus_per_task", "expected"),
    [
        (0, "", [0, 1], 2, 1, [(0,), (1,)]),
        (0, "", [0, 1], 1, 1, [(0, 1)]),
        (0, "", [0], 3, 1, [(0,), (0,), (0,)]),
        (Bind.TO_SOCKETS, "", [0, 1], 2, 1, [(0, 1), (0, 1)]),
        (Bind.RANK, "", [0, 1], 1, 2, [(0,)]),
        (Bind.MAP, "1,0", [0, 1], 2, 1, [(1,), (0,)]),
        (Bind.MASK, "3,1", [0, 1], 2, 1, [(0, 1), (0,)]),
        (Bind.NONE, "", [0, 1], 2, 1, [(0, 1), (0, 1)]),
        (0, "", [2, 3, 6, 7], 2, 2, [(2, 3), (6, 7)]),
        (Bind.MAP, "2", [2, 3], 2, 1, [(2,), (2,)]),
        (Bind.MAP, "08,010,0x9", [8, 9, 10], 3, 1, [(8,), (10,), (9,)]),
    ],
)
def test_tasks_are_bound_as_srun_requests(bind_type, bind_list, cpu_ids, tasks, cpus_per_task, expected):
    assert compute_cpu_binding(bind_type, bind_list, cpu_ids, tasks, cpus_per_task).cpu_ids == tuple(expected)


@pytest.mark.parametrize(
    ("bind_type", "bind_list"),
    [
        (Bind.MAP, "1"),
        (Bind.MASK, "0x2"),
        (Bind.MASK, "0"),
        (Bind.MAP, "x"),
        (Bind.MAP, ""),
        (Bind.MAP, "-1"),
        (Bind.MASK, "f" * 99),
    ],
)
def test_binding_outside_step_cpus_is_rejected(bind_type, bind_list):
    with pytest.raises(CpuBindError):
        compute_cpu_binding(bind_type, bind_list, [0], 1, 1)


def test_binding_is_reported_in_environment_and_verbose_message():
    binding = compute_cpu_binding(Bind.VERBOSE, "", [0, 1], 2, 1)
    assert binding.variables["SLURM_CPU_BIND"] == "verbose,mask_cpu:0x1,0x2"
    assert binding.verbose_message("n1", 1, 1).format(pid=91) == "cpu-bind=MASK - n1, task  1  1 [91]: mask 0x2 set"
