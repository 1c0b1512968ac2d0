"""What an executor does about jobs that are refused, wait, or end before they have a worker."""

import asyncio
import dataclasses
import pickle
import threading
from collections import deque
from pathlib import Path
from types import SimpleNamespace

import pytest

import flurm
from flurm.api import executor
from flurm.api.backlog import Call
from flurm.api.crew import Crew
from flurm.api.options import _script
from flurm.api.records import job_infos
from flurm.client.connection import Controller
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.errno import Errno


class Site:
    """Takes `room` jobs at a time; a crew has two calls for it."""

    refusal = Errno.ESLURM_ACCOUNTING_POLICY

    def __init__(self, most, room=9):
        self.infos, self.room = [], room
        self.crew = Crew(self, self.hire, most, retries=0)
        self.calls = [Call(b"", b""), Call(b"", b"")]
        for call in self.calls:
            self.crew.add(call)
        self.crew._round()

    def hire(self, _):
        if sum(each.exit_code is None for each in self.infos) >= self.room:
            raise flurm.Refused("not now", self.refusal)
        self.infos.append(next(job_infos(wire.JobInfo(job_id=(index := len(self.infos))))))
        return SimpleNamespace(id=index, info=lambda: self.infos[index], cancel=lambda: None)

    def changes(self, index, **fields):
        self.infos[index] = dataclasses.replace(self.infos[index], **fields)
        self.crew._round()


@pytest.mark.parametrize("state", ["PREEMPTED", "NODE_FAIL"])
def test_a_job_that_loses_its_node_before_it_has_a_worker_is_replaced(state):
    site = Site(most=1)
    site.changes(0, state=state, exit_code=1)
    assert [job.id for job in site.crew.jobs] == [1]


def test_a_limit_on_submitted_jobs_holds_an_executor_back_only_while_it_is_reached():
    site = Site(most=2, room=1)
    site.room = 2
    site.changes(0, state="PREEMPTED", exit_code=1)
    assert len(site.crew.jobs) == 2


def test_calls_are_refused_while_there_is_room_for_no_job():
    site = Site(most=2, room=0)
    assert isinstance(site.calls[0].future.exception(0), flurm.Refused)
    site.room = 1
    site.crew.add(Call(b"", b""))
    site.crew._round()
    assert len(site.crew.jobs) == 1


def test_a_partition_that_is_drained_for_a_while_costs_no_worker_for_good(monkeypatch):
    monkeypatch.setattr(Site, "refusal", Errno.ESLURM_PARTITION_NOT_AVAIL)
    site = Site(most=2, room=1)
    site.room, site.crew._refused_until_s = 2, 0.0
    site.crew._round()
    assert len(site.crew.jobs) == 2


@pytest.mark.parametrize("has_a_worker", [True, False])
def test_calls_go_on_past_the_end_of_a_token_where_there_are_workers(has_a_worker, caplog):
    def expired():
        raise flurm.Refused("expired", Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR)

    site = Site(most=1)
    site.crew.jobs[0].info = expired
    site.crew._hired[0].lines |= {"a line"} if has_a_worker else set()
    site.crew._round()
    assert site.calls[0].future.done() != has_a_worker
    assert "cannot query the state of the executor's worker jobs: expired" in caplog.text


@pytest.mark.parametrize(
    ("reason", "is_told"),
    [("QOSMaxWallDurationPerJobLimit", True), ("AssocMaxGRESPerJob", True), ("QOSMaxJobsPerUserLimit", False)],
)
def test_a_limit_that_a_job_will_never_meet_is_told(reason, is_told, caplog):
    Site(most=1).changes(0, reason=reason)
    assert (reason in caplog.text) == is_told


@pytest.mark.parametrize("state", ["CANCELLED", "FAILED"])
def test_a_job_that_is_lost_for_good_is_not_replaced_though_there_may_be_more(state, monkeypatch):
    monkeypatch.setattr("flurm.api.crew.last_words", lambda _: "")
    site = Site(most=64)
    site.changes(0, state=state, exit_code=1)
    assert [job.id for job in site.crew.jobs] == [1]
    site.changes(1, state=state, exit_code=1)
    assert isinstance(site.calls[0].future.exception(0), flurm.WorkerLost)


def test_later_calls_get_their_jobs_after_one_was_lost_for_good():
    site = Site(most=64)
    site.changes(0, state="CANCELLED", exit_code=1)
    site.crew.backlog.cancel()
    site.crew._round()
    for _ in range(3):
        site.crew.add(Call(b"", b""))
    site.crew._round()
    assert len(site.crew.jobs) == 3


def test_an_idle_job_that_was_cancelled_just_before_a_call_came_does_not_fail_it():
    site = Site(most=64, room=1)
    site.crew._hired[0].has_worked = True
    site.changes(0, state="CANCELLED", exit_code=1)
    assert not site.calls[0].future.done()


def test_a_callback_may_end_the_executor():
    site, has_returned = Site(most=1), threading.Event()
    site.crew._foreman = threading.current_thread()
    site.calls[0].future.add_done_callback(lambda _: (site.crew.abort(), has_returned.set()))
    site.crew._hired[0].sent_away = SimpleNamespace(is_set=bool, wait=bool)
    frames = iter([b"0", b"", pickle.dumps(1), b""])
    line = type("Line", (), {"receive": frames.__next__, "send": lambda *_: None, "is_closed": bool})()
    threading.Thread(target=site.crew.serve, args=(line,), daemon=True).start()
    assert has_returned.wait(5)


def test_a_signals_handler_may_abort_in_the_midst_of_a_submission():
    class Interrupted(deque):
        def append(self, call):
            site.crew.abort()
            site.crew.backlog._waiting.append(call)

    site, call = Site(most=1), Call(b"", b"")
    site.crew._foreman = SimpleNamespace(join=lambda: pytest.fail("the foreman needs the lock that this thread has"))
    site.crew.backlog._waiting = Interrupted()
    site.crew.add(call)
    assert call.future.done()


@pytest.fixture
def no_cluster(monkeypatch):
    monkeypatch.setattr(executor, "connected", lambda _: controller)
    monkeypatch.setattr(executor, "load_nodes", lambda _: [])
    monkeypatch.setattr(executor, "Door", lambda *_: SimpleNamespace(close=lambda: None))
    controller = Controller([], NoneSigner(0, 0, "here"))
    controller.variables = {}


def test_an_executor_that_is_dropped_leaves_no_thread(no_cluster):
    crew = flurm.Executor()._crew
    crew._news.ring()
    crew._foreman.join(5)
    is_left = crew._foreman.is_alive()
    crew.end(wait=True)
    assert not is_left


@pytest.mark.parametrize("options", [{"max_workers": 9}, {"ntasks": 9}])
def test_dask_finds_how_many_workers_there_are(no_cluster, options):
    with flurm.Executor(**options) as made:
        assert made._max_workers == 9


def test_variables_of_the_shell_make_workers_no_array_and_send_them_no_signal(no_cluster, monkeypatch):
    monkeypatch.setenv("SBATCH_ARRAY_INX", "1-5")
    monkeypatch.setenv("SBATCH_SIGNAL", "B:USR1@60")
    with flurm.Executor() as made:
        assert (made._job.array_inx, made._job.warn_signal) == (None, 0)
    with pytest.raises(ValueError, match="would end the workers"):
        flurm.Executor(signal="USR1@60")


@pytest.mark.parametrize(("kind", "waits"), [(asyncio.CancelledError, False), (SystemExit, True), (KeyError, True)])
def test_a_task_that_is_cancelled_does_not_wait_for_the_calls_of_its_executor(no_cluster, kind, waits):
    made, waited = flurm.Executor(), []
    made.shutdown = lambda: waited.append(True)
    with pytest.raises(kind), made:
        raise kind
    assert bool(waited) == waits


def test_a_tilde_is_the_home_for_interpreter_cluster_and_script(no_cluster, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "job.sh").write_text("#!/bin/sh\n")
    with flurm.Executor(python="~/python") as made:
        assert f"{tmp_path}/python -P" in made._job.script
    assert flurm.Cluster("~/flurm.toml").config == tmp_path / "flurm.toml"
    assert _script(Path("~/job.sh")).text == "#!/bin/sh\n"
