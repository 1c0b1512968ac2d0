"""Tests that srun and sattach clients receive task exits independently, without threads or sockets."""

from types import SimpleNamespace

import pytest

from actors.flurmd import srun_notifier
from actors.flurmd.srun_notifier import SendOutcome
from flurm.client.sattach.command import _Attachment
from flurm.node import spool
from flurm.node.daemon import messages as m
from flurm.node.daemon.sattach import ATTACHED
from flurm.node.step_events import TaskEvent
from flurm.slurm.launch.spec import StepKey
from protocol.messages.launch import TaskExit

KEY, SRUN, SATTACH = StepKey(7), 1, 2


class ManualNotifier(srun_notifier.SrunNotifier):
    """The srun notification actor, with threads and timers that run only in `run_pending`."""

    pid = system = None

    def __init__(self, directory, monkeypatch):
        self.state, self.unresponsive_ports = srun_notifier.State(), set()
        self.threads, self.timers, self.casts, self.delivered = [], [], [], []
        env = SimpleNamespace(settings=SimpleNamespace(spool_dir=directory, connect_s=2))
        self.system = SimpleNamespace(env=env, info=lambda _, message: self.handle_info(message, self.state))
        monkeypatch.setattr(
            srun_notifier, "background_thread", lambda _, work: SimpleNamespace(start=lambda: self.threads.append(work))
        )
        monkeypatch.setattr(srun_notifier, "_send", self._send)
        (step := directory / KEY.name).mkdir()
        spool.write_record(step, spool.PLAN, {"uid": 5, "srun": {"host": "login", "resp_port": SRUN}})
        spool.write_record(step, ATTACHED, {"who": [{"host": "login", "resp_port": SATTACH, "uid": 5}]})

    def _send(self, event, srun, *_, **__):
        if srun["resp_port"] in self.unresponsive_ports:
            return SendOutcome.UNRESPONSIVE
        self.delivered.append((srun["resp_port"], event.number))
        return SendOutcome.DELIVERED

    def cast(self, _, message):
        self.casts.append(message)

    def send_after(self, _, message):
        self.timers.append(message)

    def end_tasks(self):
        """Report the exit of two tasks and the end of the step, then run the pending work."""
        for number in (0, 1):
            self.handle_cast(m.NotifySrun(TaskEvent(key=KEY, number=number, ids=(number,), wait_status=0)), self.state)
        self.handle_cast(m.EndOfSrunEvents(KEY), self.state)
        self.run_pending()

    def run_pending(self):
        """Fire the pending timers and run the pending threads."""
        timers, self.timers = self.timers, []
        for message in timers:
            self.handle_info(message, self.state)
        while self.threads:
            self.threads.pop(0)()


@pytest.mark.parametrize(("slow", "other"), [(SATTACH, SRUN), (SRUN, SATTACH)])
def test_slow_client_is_retried_without_delaying_other_client(tmp_path, monkeypatch, slow, other):
    notifier = ManualNotifier(tmp_path, monkeypatch)
    notifier.unresponsive_ports.add(slow)
    notifier.end_tasks()
    assert notifier.delivered == [(other, 0), (other, 1)]
    assert (m.SrunEventsDelivered(KEY) in notifier.casts) is (other == SRUN)
    notifier.unresponsive_ports.clear()
    notifier.run_pending()
    assert notifier.delivered[2:] == [(slow, 0), (slow, 1)]
    assert (notifier.casts, notifier.state.queues) == ([m.SrunEventsDelivered(KEY)], {})


def test_sattach_waits_for_task_exit_that_controller_saw_first():
    attached, messages = object.__new__(_Attachment), [None, TaskExit(return_code=3 << 8, task_id_list=[0])]
    attached._running, attached._nodes, attached._is_step_gone = {0}, set(), lambda: True
    attached._streams = SimpleNamespace(drained=set())
    attached._inbox = SimpleNamespace(next_event=lambda _: messages.pop(0) if messages else None)
    attached._log = SimpleNamespace(error=str, make_error=RuntimeError)
    assert attached.wait() == 3
    attached._running = {1}
    with pytest.raises(RuntimeError, match="some of its nodes did not report"):
        attached.wait()
