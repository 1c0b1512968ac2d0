"""Cgroup confinement, systemd scopes and CPU binding, tested against a real kernel in a virtual machine."""

import pytest

from tests.support.deploy.images import DEPLOY
from tests.support.resources import virtual_machine
from tests.support.resources.allocation_table import SCENARIO_DIR
from tests.support.resources.virtual_machine import user_mode_linux
from tests.support.slurm.chroots import SID
from tests.support.upgrade import releases
from tests.thorough import thorough_only

pytestmark = [
    thorough_only,
    pytest.mark.skipif(bool(virtual_machine.vm_skip_reason()), reason=str(virtual_machine.vm_skip_reason())),
    pytest.mark.timeout(virtual_machine.TIMEOUT_S + 120),
]
CONFINED = """\
the first job opens: card0 alias [0]
the second: card1 card2 [0,1]
a step with one of its cards: card1 [0]
one of root's without a card: []
a task that rebinds itself stays on: 2-3
the first job's steps see: /dev/shm/mine /tmp/mine /tmp/sent
another sees:
its MiB of swap: 100
its part of all processes: 1/4
flurm status misses: 0
a job above its memory: OUT_OF_MEMORY, oom_kill event
steps that are above it together: oom_kill event
left behind: /sys/fs/cgroup/flurmd.service /sys/fs/cgroup/flurmd.service/daemon
with ConstrainDevices=no: card0 card1 card2 alias []
a card is gone: gres/gpu count reported lower than configured (2 < 3)
"""
UNIT = DEPLOY / "systemd" / "flurmd.service"
IN_SCOPE = """\
oversized: OUT_OF_MEMORY in flurmd-jobs.scope
restarted: COMPLETED in flurmd-jobs.scope
rebooted: COMPLETED in flurmd-jobs.scope flurmd-jobs.scope
"""
"""Each job's final state, and the unit of each of its runs."""


def test_jobs_get_a_scope_under_the_unit_of_slurmd():
    output = virtual_machine.run("systemd", "/lib/systemd/system/slurmd.service -", machine=user_mode_linux)
    assert output == IN_SCOPE.replace("flurmd", "slurmd")


@pytest.mark.parametrize("systemd", ["installed", "newest"])
def test_jobs_of_an_earlier_release_are_adopted_and_new_jobs_get_a_scope(tmp_path, systemd):
    usr = SID.ensure() / "usr" if systemd == "newest" else "-"
    release = releases.unpack_release(tmp_path, releases.SECOND_RELEASE)
    output = virtual_machine.run("systemd", f"{UNIT} {usr} {release}", machine=user_mode_linux)
    assert output == "adopted: COMPLETED in flurmd.service\n" + IN_SCOPE


def test_jobs_are_isolated_in_gpus_cores_memory_and_directories():
    assert virtual_machine.run("confined") == CONFINED


def test_tasks_are_bound_as_slurmd_binds_them():
    """The expected output comes from running `tests.support.resources.virtual_machine` with `binding slurm`.

    Under FLURM the tasks of an exact step may share a core, so that two steps never do
    (docs/reference/slurm-differences.md).
    """
    slurm_output = (SCENARIO_DIR / "golden" / "binding.22.05").read_text()
    assert virtual_machine.run("binding", "flurm_in_a_unit") == slurm_output.replace(
        "threads => 0-2 4-6", "threads => 0-2 3-5"
    )
