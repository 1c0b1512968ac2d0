"""Tests of array tasks that are cancelled while pending, before they have a job record of their own."""

import pytest

import flurm
from flurm.bridge.context import Context
from flurm.client import job_monitor, purged_jobs
from flurm.client.errors import RpcError
from flurm.client.job_waits import JobWaits
from flurm.config import Config
from protocol import messages as wire
from protocol.constants import JobState, MessageType, ShowFlag
from protocol.errno import Errno
from protocol.versions import Version
from tests.support.api.cancelled_array_tasks_helpers import FakeController
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.core.world import ALICE


@pytest.fixture(params=[False, True], ids=["flurm", "slurm"])
def controller(request, monkeypatch):
    fake = FakeController(is_slurm=request.param)
    monkeypatch.setattr(purged_jobs, "fetch_job_history", lambda *_: fake.history)
    return fake


def test_array_with_cancelled_pending_task_does_not_succeed(controller):
    array = controller.submit()
    controller.world.kill(f"{controller.id}_2")
    assert (array.task(2).state, array.done()) == ("CANCELLED", False)
    controller.finish()
    assert array.wait() == 1
    assert [task.state for task in array.tasks()] == ["COMPLETED", "COMPLETED", "CANCELLED", "COMPLETED"]


def test_flurm_reports_cancelled_task_to_new_client():
    controller = FakeController(is_slurm=False)
    controller.world.kill(f"{controller.id}_[1-2]")
    assert [flurm.Job(controller, controller.id, task).state for task in range(4)] == [
        "RUNNING",
        *["CANCELLED"] * 2,
        "PENDING",
    ]


@pytest.mark.parametrize(("uid", "is_visible"), [(ALICE, True), (ALICE + 1, False)])
def test_private_data_hides_cancelled_task_from_other_users(uid, is_visible):
    controller = FakeController(is_slurm=False)
    controller.world.kill(f"{controller.id}_2")
    context = Context(controller.world.cluster, Version.V22_05, uid, uid, 1, Config(slurm={"PrivateData": "jobs"}))
    kind, _ = dispatch_request(
        MessageType.REQUEST_JOB_INFO_SINGLE,
        wire.JobIdRequest(job_id=controller.id, show_flags=ShowFlag.STRUCK_OUT),
        context,
    )
    assert (kind == MessageType.RESPONSE_JOB_INFO) is is_visible


def test_task_cancelled_during_wait_is_reported_under_its_own_id(controller, monkeypatch):
    targets, controller.is_remote_login = iter([f"{controller.id}_2", controller.id]), False
    monkeypatch.setattr(JobWaits, "pause", lambda *_, **__: controller.world.kill(next(targets)) and None)
    ended = job_monitor.wait_for_jobs([f"{controller.id}_2", f"{controller.id}_3"], controller, print)
    assert [*map(job_monitor.format_job_summary, ended)] == [
        f"{controller.id}_2 CANCELLED 1",
        f"{controller.id}_3 CANCELLED 1",
    ]


@pytest.mark.parametrize("has_history", [False, True])
def test_purged_completed_task_is_not_reported_as_cancelled(controller, has_history):
    array = controller.submit()
    controller.finish()
    controller.purged_tasks = {1}
    if has_history:
        controller.history = [
            wire.JobInfo(job_id=99, array_job_id=controller.id, array_task_id=1, job_state=JobState.COMPLETE)
        ]
    else:
        array._roll._since_s -= controller.config.min_job_age
    assert array.wait() == 0


def test_cancelled_task_has_partition_and_submit_time_of_array(controller):
    array = controller.submit()
    controller.world.kill(f"{controller.id}_2")
    cancelled, other = array.task(2).info(), array.task(1).info()
    assert (cancelled.partition, cancelled.submitted) == (other.partition, other.submitted)


def test_task_selected_by_raw_job_id_lists_only_itself(controller):
    (job_id,) = controller.world.cluster.active
    task = flurm.Job(controller, job_id)
    assert task.tasks() == [task]


def test_signal_to_array_succeeds_if_any_task_is_running(controller):
    def reject_like_slurm(*_):
        raise RpcError(Errno.ESLURM_TRANSITION_STATE_NO_UPDATE)

    array, controller.request = controller.submit(), reject_like_slurm
    array.signal(10)
    controller.world.kill(f"{controller.id}_0")
    for target in (array, array.task(1)):
        with pytest.raises(flurm.Refused):
            target.signal(10)
