"""A running controller's supervision tree, driven through pykka's public API alone."""

import os
import subprocess
import sys
import time

import pykka
import pytest
from pykka import ActorRegistry

from actors.job_manager import JobManager
from actors.sched_plugin import BUILTIN_PLUGINS, SchedulerPlugin
from flurm.controller.messages import Request
from flurm.core.commands import SubmitJob
from flurm.core.records.jobs import JobSpec, Script
from tests.support.controller.in_process import running_controller, write_config
from tests.support.otp.actors import record_events
from tests.support.otp.pykka_actors import empty_registry  # noqa: F401
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

TIMEOUT_S = 60


@pytest.fixture
def controller(tmp_path):
    with running_controller(tmp_path) as application:
        wait_until(lambda: len(ActorRegistry.get_by_class(SchedulerPlugin)) == len(BUILTIN_PLUGINS))
        yield application


def find_supervisor(name):
    (ref,) = [ref for ref in ActorRegistry.get_by_class_name("SupervisorServer") if ref.proxy().name.get() == name]
    return ref


def walk(ref):
    yield ref
    if hasattr(proxy := ref.proxy(), "children"):
        for _, child in proxy.children().get(timeout=TIMEOUT_S):
            yield from walk(child)


def submit(job_manager):
    command = SubmitJob(JobSpec(user_id=1000, group_id=1000), Script(name="job"), hold=True, now_s=int(time.time()))
    return job_manager.ask(Request(command), timeout=TIMEOUT_S).job_id


def test_registry_lists_every_process_of_the_tree(controller):
    wait_until(lambda: set(walk(find_supervisor("flurm_sup"))) == set(ActorRegistry.get_all()))
    pids = pykka.get_all([ref.proxy().pid for ref in ActorRegistry.get_all()], timeout=TIMEOUT_S)
    assert set(pids) == {process.pid for process in controller.system.processes()}
    assert ActorRegistry.get_by_class_name("ConnectionHandler")


def test_stopped_job_manager_is_replaced_and_accepts_the_next_job(controller):
    (old,) = ActorRegistry.get_by_class(JobManager)
    first = submit(old)
    assert old.stop(timeout=TIMEOUT_S) and not old.is_alive()
    with pytest.raises(pykka.ActorDeadError):
        submit(old)
    (new,) = wait_until(lambda: ActorRegistry.get_by_class(JobManager))
    assert submit(new) == first + 1


def test_broadcast_and_stop_all_cause_no_crash_or_restart(controller):
    events = record_events(controller.system)
    ActorRegistry.broadcast({"command": "meant for other actors"})
    assert all(ActorRegistry.stop_all(timeout=TIMEOUT_S))
    assert ActorRegistry.get_all() == []
    assert {(event.kind, event.reason) for event in events.seen if event.kind != "started"} == {("exited", "shutdown")}


@thorough_only
def test_controller_does_not_start_with_only_the_constructor_of_pykka(tmp_path):
    (tmp_path / "pykka.py").write_text(
        "import threading\n"
        "class ThreadingActor:\n"
        "    def __init__(self):\n"
        "        self.actor_inbox, self.actor_stopped = self._create_actor_inbox(), threading.Event()\n"
    )
    argv = [sys.executable, "-m", "flurm.cli.main", "foreground", "--config", write_config(tmp_path)]
    env = os.environ | {"PYTHONPATH": str(tmp_path), "TMPDIR": str(tmp_path)}
    result = subprocess.run(argv, env=env, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert result.returncode != 0 and "pykka" in result.stderr
