"""Tests that users are looked up only if needed, and that slow lookups or spool writes block no ping."""

import os
import pwd
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from flurm.node import spool
from flurm.node.launch.plan import resolve_user
from flurm.slurm.launch.spec import LaunchSpec
from protocol.constants import MessageType
from tests.support.flurmd.fake_controller import kill_request
from tests.support.flurmd.in_process import InProcessCluster
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


def test_launch_with_complete_identity_needs_no_user_lookup(monkeypatch):
    monkeypatch.setattr(
        pwd, "getpwuid", lambda uid: pytest.fail("a user lookup would block other launches and completions")
    )
    spec = LaunchSpec(
        job_id=7, uid=os.geteuid(), gid=100, script=b"", user_name="alice", home="/h", shell="/bin/sh", gids=(100,)
    )
    assert resolve_user(spec) == spec


@thorough_only
@pytest.mark.parametrize(("module", "name"), [(pwd, "getpwuid"), (spool, "create_step")])
def test_node_responds_while_blocked_launches_outnumber_handlers(monkeypatch, module, name):
    cluster, released, waiting, original = InProcessCluster(), threading.Event(), [], getattr(module, name)

    def blocking_call(*args):
        waiting.append(args)
        released.wait(30)
        return original(*args)

    cluster.start()
    with ThreadPoolExecutor(10) as threads:
        try:
            monkeypatch.setattr(module, name, blocking_call)
            launches = [threads.submit(cluster.launch, job_id, "true") for job_id in range(1, 11)]
            wait_until(lambda: sum(cluster.daemon.system.env.job_requests._active.values()) == 7 and waiting, 5)
            cluster.node.call(MessageType.REQUEST_PING)
            if module is pwd:
                cluster.node.call(MessageType.REQUEST_TERMINATE_JOB, kill_request(77))
            released.set()
            assert [future.result() for future in launches] == [0] * 10
        finally:
            released.set()
            cluster.close()
