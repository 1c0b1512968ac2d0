"""Tests of spool ownership: a root daemon never executes a launch plan that another user wrote."""

import json
import os
import subprocess

import pytest

from flurm.node import spool
from flurm.node.daemon_startup import SpoolLock
from flurm.node.launcher import Launcher
from tests.support.node.harness import USER

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to be another user as well")


def plant_foreign_step(spool_dir, name):
    """Create a step directory, owned by the job user, whose plan requests to run as root."""
    step = spool_dir / name
    step.mkdir()
    (step / spool.PLAN).write_text(json.dumps({"uid": 0, "gid": 0, "gids": [0]}))
    os.chown(step, USER.pw_uid, USER.pw_gid)


def test_spool_entries_of_other_users_are_removed_and_not_run(tmp_path):
    plant_foreign_step(tmp_path, "job00001.0.batch")
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "job00002.0.batch").symlink_to(tmp_path / "elsewhere")
    os.chown(tmp_path / "job00002.0.batch", USER.pw_uid, USER.pw_gid, follow_symlinks=False)
    launcher = Launcher(tmp_path, "n1", lambda event: None, use_cgroups=False)
    launcher.start()
    try:
        assert launcher.recover() == []
    finally:
        launcher.stop()
    assert [path.name for path in tmp_path.iterdir()] == ["elsewhere"]


def test_root_daemon_takes_ownership_of_spool(tmp_path):
    os.chown(tmp_path, USER.pw_uid, USER.pw_gid)
    lock = SpoolLock(tmp_path)
    lock.acquire()
    assert {path.stat().st_uid for path in (tmp_path, lock.path)} == {0}
    lock.release()


def test_job_can_read_but_not_write_its_script(node):
    ended = node.run(1, 'head -n 1 "$0"; chmod u+w "$0" || echo more >> "$0" || exit 3', std_err="/dev/null")
    assert (os.waitstatus_to_exitcode(ended.wait_status), node.output(1)) == (3, "#!/bin/sh\n")


def test_other_users_cannot_read_script(node):
    node.run(1, "echo secret")
    script = node.spool / "job00001.0.batch" / spool.SCRIPT
    exit_codes = {uid: subprocess.run(["cat", script], user=uid, group=uid, capture_output=True, check=False).returncode
               for uid in (USER.pw_uid, 65534)}  # fmt: skip
    assert exit_codes == {USER.pw_uid: 0, 65534: 1}
