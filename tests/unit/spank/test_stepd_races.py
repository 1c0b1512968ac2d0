"""Races in a stepd with plugins that cannot be reproduced with real processes."""

from types import SimpleNamespace

from flurm.node.spank.steps import SpankStepd
from flurm.node.stepd.task_process import TaskProcess


def test_script_missed_by_process_scan_is_still_killed():
    script = TaskProcess({})
    script.pid = 4711
    stepd = SimpleNamespace(tasks=[script], _host=TaskProcess({}), terminator=SimpleNamespace(all_pids=list))
    assert SpankStepd._task_pids(stepd) == [4711]
