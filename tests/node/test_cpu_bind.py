"""Which CPUs each task of a step has; the first eight rows are what slurmd 22.05 with task/affinity was seen to do."""

import pytest

from flurm.node.cpu_bind import CpuBindError, bind
from protocol.constants import CpuBindType as Bind


@pytest.mark.parametrize(
    ("wish", "given", "cpu_ids", "tasks", "each", "bound"),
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
def test_tasks_have_the_cpus_that_srun_wants_for_them(wish, given, cpu_ids, tasks, each, bound):
    assert bind(wish, given, cpu_ids, tasks, each).cpu_ids == tuple(bound)


@pytest.mark.parametrize(("wish", "given"), [(Bind.MAP, "1"), (Bind.MASK, "0x2"), (Bind.MASK, "0"), (Bind.MAP, "x"),
                                             (Bind.MAP, ""), (Bind.MAP, "-1"), (Bind.MASK, "f" * 99)])  # fmt: skip
def test_no_task_gets_cpus_beyond_those_of_its_step(wish, given):
    with pytest.raises(CpuBindError):
        bind(wish, given, [0], 1, 1)


def test_the_environment_and_a_notice_tell_how_tasks_are_bound():
    binding = bind(Bind.VERBOSE, "", [0, 1], 2, 1)
    assert binding.variables["SLURM_CPU_BIND"] == "verbose,mask_cpu:0x1,0x2"
    assert binding.notice("n1", 1, 1).format(pid=91) == "cpu-bind=MASK - n1, task  1  1 [91]: mask 0x2 set"
