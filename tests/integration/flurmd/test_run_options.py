"""Tests of how flurmd and its stepds act on the options of a run."""

import os

import pytest

from flurm.node.step_events import StepOpenedOutput
from flurm.slurm.launch.spec import OpenMode
from protocol.auth import MungeKey, Signer
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import encode_request
from protocol.run_messages import TimeLeft
from tests.support.flurmd.cluster import USER, FlurmdCluster
from tests.support.flurmd.fake_controller import NodeClient
from tests.support.node.harness import LauncherHarness, batch_spec, make_node_directory
from tests.thorough import thorough_only

pytestmark = thorough_only
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to run a job as another user")


@pytest.fixture
def harness():
    harness = LauncherHarness(make_node_directory())
    yield harness
    harness.close()


def test_later_run_reports_where_its_output_starts(harness):
    harness.run(1, "echo first")
    run = {"number": 1, "reports_output": True}
    harness.launcher.launch(
        batch_spec(1, "echo second", harness.work, restart_count=1, open_mode=OpenMode.APPEND, run=run)
    )
    assert harness.wait_for(StepOpenedOutput, 1).stdout_bytes == len("first\n")


@needs_root
def test_heartbeat_file_is_examined_as_the_user(harness, tmp_path):
    tmp_path.chmod(0o700)
    (tmp_path / "beat").symlink_to(harness.work / "slurm-1.out")
    run = {"stall_timeout_s": 1, "heartbeat_file": str(tmp_path / "beat")}
    assert harness.run(1, "while echo; do sleep .1; done", run=run).cause == "stall"


@needs_root
def test_owner_cannot_change_the_time_limit_on_the_node():
    cluster = FlurmdCluster()
    try:
        cluster.start()
        cluster.launch(1, "#!/bin/sh\nsleep 600")
        owner = NodeClient(
            ("127.0.0.1", cluster.port), Signer(MungeKey(cluster.key.read_bytes()), USER.pw_uid, USER.pw_gid)
        )
        request = MessageType.REQUEST_FORWARD_DATA, encode_request(TimeLeft(1, 0, None))
        assert (owner.call_rc(*request), cluster.node.call_rc(*request)) == (Errno.ESLURM_USER_ID_MISSING, 0)
    finally:
        cluster.close()
