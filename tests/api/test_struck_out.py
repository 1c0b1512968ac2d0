"""Tasks that are cancelled while they wait together with others, and so have no record."""

import pytest

import flurm
from flurm.api.handle import submitted
from flurm.bridge.context import Context
from flurm.client import following, remembered
from flurm.client.errors import Refused
from flurm.config import Config
from protocol import messages as wire
from protocol.codec import decode_body
from protocol.constants import JobState, MessageType, ShowFlag
from protocol.errno import Errno
from protocol.versions import Version
from tests.bridge.sent import ask
from tests.core.world import ALICE, World


class Site:
    """A controller with an array of four, of which the first runs. Slurm knows no flag of FLURM's."""

    def __init__(self, *, is_slurm):
        self.world, self.is_slurm, self.config, self.cluster = World(), is_slurm, Config(), "here"
        self.id = self.world.submit(array="0-3%1")
        self.world.schedule()
        self.history, self.forgotten = [], set()

    def fetch(self, _, kind, request):
        if kind == MessageType.REQUEST_SUBMIT_BATCH_JOB:
            return wire.SubmitResponse(job_id=self.id)
        if self.is_slurm:
            request.show_flags &= ShowFlag.ALL
        kind, body = ask(kind, request, Context(self.world.cluster, Version.V22_05, 0, 0, 1, self.config))
        shown = decode_body(kind, body, Version.V22_05).jobs
        return wire.JobInfoResponse(jobs=[each for each in shown if each.array_task_id not in self.forgotten])

    def submit(self):
        return submitted(wire.JobDescription(array_inx="0-3%1"), self)

    def finish(self):
        while self.world.cluster.active:
            self.world.end(min(self.world.cluster.active), 0)
            self.world.schedule()


@pytest.fixture(params=[False, True], ids=["flurm", "slurm"])
def site(request, monkeypatch):
    site = Site(is_slurm=request.param)
    monkeypatch.setattr(remembered, "recorded", lambda *_: site.history)
    return site


def test_an_array_has_not_completed_of_which_a_waiting_task_was_cancelled(site):
    array = site.submit()
    site.world.kill(f"{site.id}_2")
    assert (array.task(2).state, array.done()) == ("CANCELLED", False)
    site.finish()
    assert array.wait() == 1
    assert [task.state for task in array.tasks()] == ["COMPLETED", "COMPLETED", "CANCELLED", "COMPLETED"]


def test_flurm_tells_of_it_who_comes_later():
    site = Site(is_slurm=False)
    site.world.kill(f"{site.id}_[1-2]")
    assert [flurm.Job(site, site.id, task).state for task in range(4)] == ["RUNNING", *["CANCELLED"] * 2, "PENDING"]


@pytest.mark.parametrize(("uid", "is_told"), [(ALICE, True), (ALICE + 1, False)])
def test_where_jobs_are_private_no_stranger_is_told_of_it(uid, is_told):
    site = Site(is_slurm=False)
    site.world.kill(f"{site.id}_2")
    context = Context(site.world.cluster, Version.V22_05, uid, uid, 1, Config(slurm={"PrivateData": "jobs"}))
    kind, _ = ask(
        MessageType.REQUEST_JOB_INFO_SINGLE, wire.JobIdRequest(job_id=site.id, show_flags=ShowFlag.STRUCK_OUT), context
    )
    assert (kind == MessageType.RESPONSE_JOB_INFO) is is_told


def test_a_task_that_is_cancelled_while_it_is_waited_for_is_told_by_its_own_name(site, monkeypatch):
    targets = iter([f"{site.id}_2", site.id])
    monkeypatch.setattr(following.time, "sleep", lambda _: site.world.kill(next(targets)))
    ended = following.end_of([f"{site.id}_2", f"{site.id}_3"], site, print)
    assert [*map(following.summary, ended)] == [f"{site.id}_2 CANCELLED 1", f"{site.id}_3 CANCELLED 1"]


@pytest.mark.parametrize("has_history", [False, True])
def test_a_task_that_has_run_and_is_forgotten_was_not_cancelled(site, has_history):
    array = site.submit()
    site.finish()
    site.forgotten = {1}
    if has_history:
        site.history = [wire.JobInfo(job_id=99, array_job_id=site.id, array_task_id=1, job_state=JobState.COMPLETE)]
    else:
        array._roll._since_s -= site.config.min_job_age
    assert array.wait() == 0


def test_a_task_that_was_struck_out_has_the_partition_and_the_submission_of_its_array(site):
    array = site.submit()
    site.world.kill(f"{site.id}_2")
    struck, other = array.task(2).info(), array.task(1).info()
    assert (struck.partition, struck.submitted) == (other.partition, other.submitted)


def test_a_task_that_is_named_by_its_own_number_is_its_only_task(site):
    (number,) = site.world.cluster.active
    task = flurm.Job(site, number)
    assert task.tasks() == [task]


def test_a_signal_that_the_running_tasks_have_got_is_not_refused_for_those_that_wait(site):
    def as_slurm(*_):
        raise Refused(Errno.ESLURM_TRANSITION_STATE_NO_UPDATE)

    array, site.ask = site.submit(), as_slurm
    array.signal(10)
    site.world.kill(f"{site.id}_0")
    for none_runs in (array, array.task(1)):
        with pytest.raises(flurm.Refused):
            none_runs.signal(10)
