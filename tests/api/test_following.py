"""What `flurm run`, `logs` and `wait` make of a controller's answers, one after another."""

import pytest

from flurm.client import following
from flurm.client.connection import Controller
from flurm.client.errors import Refused
from protocol import messages as wire
from protocol.auth import NoneSigner
from protocol.constants import NO_VAL, JobReason, JobState
from protocol.errno import Errno

AWAY = Refused(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR)
OVER = wire.JobInfo(job_id=7, batch_flag=1, job_state=JobState.COMPLETE)


def waits(reason):
    return wire.JobInfo(job_id=7, batch_flag=1, job_state=JobState.PENDING, state_reason=reason, array_task_id=NO_VAL)


@pytest.fixture
def answering(monkeypatch):
    def controller(*answers):
        def known_of(*_):
            if isinstance(answer := next(left), Refused):
                raise answer
            return [answer]

        left = iter(answers)
        monkeypatch.setattr(following, "known_of", known_of)
        return Controller([], NoneSigner(0, 0, "here"))

    monkeypatch.setattr(following, "WAITS_S", -1)
    monkeypatch.setattr(following, "FIRST_PAUSE_S", 0)
    return controller


def test_a_wait_that_begins_while_the_controllers_are_away_says_so_once_and_goes_on(answering):
    said = []
    assert (list(following.end_of(["7"], answering(AWAY, AWAY, OVER), said.append)), len(said)) == ([OVER], 1)


def test_output_is_waited_for_only_where_it_is_followed(answering):
    assert following.show_output("7", answering(AWAY, OVER), print, follows=True) == OVER
    with pytest.raises(Refused):
        following.show_output("7", answering(AWAY, OVER), print, follows=False)


def test_none_is_no_reason_to_wait(answering):
    said = []
    following.show_output("7", answering(waits(0), waits(JobReason(1)), OVER), said.append, follows=True)
    following.show_output("7", answering(waits(0)), said.append, follows=False)
    assert said == ["job 7 waits: Priority", "job 7 waits"]


def test_a_wait_that_would_never_end_by_itself_says_so_once(answering):
    said, in_vain = [], waits(JobReason.DEP_INVALID)
    list(following.end_of(["7"], answering(waits(JobReason(1)), in_vain, in_vain, OVER), said.append))
    assert said == ["job 7 will not start by itself: DependencyNeverSatisfied"]
