"""Steps that the flurmd of an earlier release started survive an installation over its files and a restart."""

import contextlib
import signal
from pathlib import Path

import pytest

from flurm.slurm.launch.spec import BATCH_STEP
from protocol.constants import KillFlag, MessageType
from protocol.messages.launch import SignalTasks
from tests.support.flurmd.fake_controller import make_step_id
from tests.support.flurmd.fake_srun import FakeSrun, launch_tasks, srun_step_id
from tests.support.flurmd.fixtures import FlurmdCluster
from tests.support.node.harness import wait_until
from tests.support.upgrade.releases import (
    CURRENT_SOURCE,
    RELEASE_0_3_0,
    RELEASE_0_4_0,
    RELEASE_0_5_0,
    SECOND_RELEASE,
    pythonpath_prefix,
    unpack_release,
)
from tests.thorough import thorough_only

pytestmark = thorough_only

SCRIPT = "#!/bin/sh\ntrap 'exit {code}' USR1; touch ready.{code}; while :; do sleep 0.1; done\n"


class InstalledCluster(FlurmdCluster):
    """A cluster whose flurmd runs the packages in the directory `installation`."""

    def __init__(self, installation: Path) -> None:
        super().__init__()
        self.installation = installation

    def command(self, *extra_args):
        return [*pythonpath_prefix(self.installation), *super().command(*extra_args)]

    def install_current_release(self):
        self.installation.rename(self.installation.with_name("replaced"))
        self.installation.symlink_to(CURRENT_SOURCE)


@pytest.fixture
def old_cluster(tmp_path, commit):
    installation = tmp_path / "installation"
    installation.mkdir()
    with contextlib.closing(InstalledCluster(unpack_release(installation, commit))) as cluster:
        cluster.start()
        yield cluster


@pytest.mark.parametrize(
    ("commit", "restart"),
    [
        (SECOND_RELEASE, True),
        (RELEASE_0_3_0, True),
        (RELEASE_0_4_0, True),
        (RELEASE_0_5_0, True),
        (RELEASE_0_5_0, False),
    ],
)
def test_steps_of_previous_release_can_be_signalled_and_report_their_exit_codes(old_cluster, restart):
    cluster = old_cluster
    with contextlib.closing(FakeSrun(cluster.signer, srun_step_id(8))) as srun:
        assert cluster.launch(7, SCRIPT.format(code=5)) == 0
        assert launch_tasks(cluster, srun.request("sh", "-c", SCRIPT.format(code=6), cwd=str(cluster.work))) == 0
        srun.connect()
        wait_until(lambda: len(list(cluster.work.glob("ready.*"))) == 2)

        cluster.install_current_release()
        if restart:
            cluster.stop()
            cluster.start()

        for step, flags in ((make_step_id(7, BATCH_STEP), KillFlag.JOB_BATCH), (srun.step, 0)):
            assert cluster.node.call_rc(MessageType.REQUEST_SIGNAL_TASKS, SignalTasks(step, flags, signal.SIGUSR1)) == 0
        srun.output()
        assert srun.wait_for_task_exit().return_code == 6 << 8
        assert cluster.controller.wait_for(MessageType.REQUEST_STEP_COMPLETE).record.step_rc == 6 << 8
        assert cluster.wait_for_completion(7).job_rc == 5 << 8
