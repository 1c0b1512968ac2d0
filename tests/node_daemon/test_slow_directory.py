"""A node's user database is asked only for what a launch does not say; it and a slow spool cost no ping."""

import os
import pwd
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from flurm.node import spool
from flurm.node.plan import complete_user
from flurm.node.spec import LaunchSpec
from protocol.constants import MessageType
from tests.application.controllers import until
from tests.node_daemon.controller import kill
from tests.node_daemon.test_tree import InProcess
from tests.thorough import thorough_only


def test_a_launch_that_says_all_of_its_user_waits_for_no_directory(monkeypatch):
    monkeypatch.setattr(pwd, "getpwuid", lambda uid: pytest.fail("all other launches and ends wait meanwhile"))
    spec = LaunchSpec(
        job_id=7, uid=os.geteuid(), gid=100, script=b"", user_name="alice", home="/h", shell="/bin/sh", gids=(100,)
    )
    assert complete_user(spec) == spec


@thorough_only
@pytest.mark.parametrize(("module", "name"), [(pwd, "getpwuid"), (spool, "create")])
def test_a_node_answers_while_more_launches_wait_than_it_has_handlers(monkeypatch, module, name):
    cluster, go_on, waiting, real = InProcess(), threading.Event(), [], getattr(module, name)

    def slowly(*what):
        waiting.append(what)
        go_on.wait(30)
        return real(*what)

    cluster.start()
    with ThreadPoolExecutor(10) as threads:
        try:
            monkeypatch.setattr(module, name, slowly)
            launches = [threads.submit(cluster.launch, job_id, "true") for job_id in range(1, 11)]
            until(lambda: sum(cluster.daemon.system.env.ordering._under_way.values()) == 7 and waiting, 5)
            cluster.node.ask(MessageType.REQUEST_PING)
            if module is pwd:
                cluster.node.ask(MessageType.REQUEST_TERMINATE_JOB, kill(77))
            go_on.set()
            assert [each.result() for each in launches] == [0] * 10
        finally:
            go_on.set()
            cluster.close()
