"""Tests of which client histories the linearizability checker accepts and rejects."""

from flurm.simulation.tree.clients import Operation
from flurm.simulation.tree.linearizability import check_history
from protocol.errno import Errno

DONE = int(Errno.ESLURM_ALREADY_DONE)
FINISHED = int(Errno.ESLURM_JOB_FINISHED)


def op(kind, invoked_s, returned_s, code=0, held=False):
    return Operation("u", kind, "j", invoked_s, job_id=7, returned_s=returned_s, code=code, held=held)


def test_sequential_history_is_accepted():
    history = [op("submit", 0, 1, held=True), op("release", 2, 3), op("cancel", 4, 5), op("hold", 6, 7, FINISHED)]
    assert check_history(history) == []


def test_held_job_cannot_finish_by_itself():
    assert check_history([op("submit", 0, 1, held=True), op("cancel", 2, 3, DONE)])


def test_pending_job_may_finish_before_cancel():
    assert check_history([op("submit", 0, 1), op("cancel", 2, 3, DONE)]) == []


def test_concurrent_requests_may_apply_in_either_order():
    history = [op("submit", 0, 1, held=True), op("cancel", 2, 9), op("release", 3, 4), op("hold", 5, 6, FINISHED)]
    assert check_history(history) == []


def test_job_cannot_be_cancelled_successfully_twice():
    assert check_history([op("submit", 0, 1, held=True), op("cancel", 2, 3), op("cancel", 4, 5)])


def test_unanswered_request_may_apply_late_or_never():
    lost = op("cancel", 2, None, None)
    assert check_history([op("submit", 0, 1, held=True), lost, op("hold", 4, 5), op("hold", 6, 7, FINISHED)]) == []
    assert check_history([op("submit", 0, 1, held=True), lost, op("hold", 4, 5), op("hold", 6, 7)]) == []


def test_request_to_crashed_manager_may_apply_late_or_never():
    crashed = op("cancel", 2, 3, int(Errno.SLURM_COMMUNICATIONS_SEND_ERROR))
    assert check_history([op("submit", 0, 1, held=True), crashed, op("hold", 4, 5), op("hold", 6, 7, FINISHED)]) == []
    assert check_history([op("submit", 0, 1, held=True), crashed, op("hold", 4, 5), op("hold", 6, 7)]) == []


def test_request_cannot_apply_before_it_is_invoked():
    assert check_history([op("submit", 0, 1, held=True), op("hold", 2, 3, FINISHED), op("cancel", 4, None, None)])


def test_acknowledged_job_must_exist():
    assert check_history([op("submit", 0, 1), op("hold", 2, 3, int(Errno.ESLURM_INVALID_JOB_ID))])
