"""Those who have attached to a step hear how its tasks end, each at its own pace. No thread and no socket here."""

from types import SimpleNamespace

import pytest

from actors.node_daemon import messages as m
from actors.node_daemon import sruns
from actors.node_daemon.attaching import ATTACHED
from actors.node_daemon.sruns import Outcome
from flurm.client.sattach.command import _Attached
from flurm.node import spool
from flurm.node.spec import StepKey, TasksTold
from protocol.messages.launch import TaskExit

KEY, SRUN, SATTACH = StepKey(7), 1, 2


class Telling(sruns.Sruns):
    """The process, with threads and timers that go when the test says so."""

    pid = system = None

    def __init__(self, directory, monkeypatch):
        self.state, self.silent = sruns.State(), set()
        self.threads, self.timers, self.casts, self.heard = [], [], [], []
        env = SimpleNamespace(settings=SimpleNamespace(spool_dir=directory, connect_s=2))
        self.system = SimpleNamespace(env=env, info=lambda _, told: self.handle_info(told, self.state))
        monkeypatch.setattr(sruns, "helper", lambda _, work: SimpleNamespace(start=lambda: self.threads.append(work)))
        monkeypatch.setattr(sruns, "_send", self._send)
        (step := directory / KEY.name).mkdir()
        spool.write_record(step, spool.PLAN, {"uid": 5, "srun": {"host": "login", "resp_port": SRUN}})
        spool.write_record(step, ATTACHED, {"who": [{"host": "login", "resp_port": SATTACH, "uid": 5}]})

    def _send(self, told, srun, *_, **__):
        if srun["resp_port"] in self.silent:
            return Outcome.SILENT
        self.heard.append((srun["resp_port"], told.number))
        return Outcome.HEARD

    def cast(self, _, message):
        self.casts.append(message)

    def send_after(self, _, message):
        self.timers.append(message)

    def tasks_end(self):
        for number in (0, 1):
            self.handle_cast(m.TellSrun(TasksTold(key=KEY, number=number, ids=(number,), wait_status=0)), self.state)
        self.handle_cast(m.LastWord(KEY), self.state)
        self.go_on()

    def go_on(self):
        timers, self.timers = self.timers, []
        for each in timers:
            self.handle_info(each, self.state)
        while self.threads:
            self.threads.pop(0)()


@pytest.mark.parametrize(("slow", "other"), [(SATTACH, SRUN), (SRUN, SATTACH)])
def test_who_is_slow_is_told_again_and_holds_up_nobody(tmp_path, monkeypatch, slow, other):
    telling = Telling(tmp_path, monkeypatch)
    telling.silent.add(slow)
    telling.tasks_end()
    assert telling.heard == [(other, 0), (other, 1)]
    assert (m.SrunKnows(KEY) in telling.casts) is (other == SRUN)
    telling.silent.clear()
    telling.go_on()
    assert telling.heard[2:] == [(slow, 0), (slow, 1)]
    assert (telling.casts, telling.state.lines) == ([m.SrunKnows(KEY)], {})


def test_sattach_waits_for_an_end_that_the_controller_has_heard_of_first():
    attached, coming = object.__new__(_Attached), [None, TaskExit(return_code=3 << 8, task_id_list=[0])]
    attached._running, attached._nodes, attached._is_gone = {0}, set(), lambda: True
    attached._streams = SimpleNamespace(drained=set())
    attached._inbox = SimpleNamespace(next=lambda _: coming.pop(0) if coming else None)
    attached._voice = SimpleNamespace(complain=str, failure=RuntimeError)
    assert attached.follow() == 3
    attached._running = {1}
    with pytest.raises(RuntimeError, match="some of its nodes did not report"):
        attached.follow()
