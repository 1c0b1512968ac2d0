"""A running controller holds jobs and rejects commands whose expressions are too expensive."""

import pytest

from flurm.controller import messages as m
from flurm.controller.names import STATE_MANAGER
from flurm.core.commands import UpdateJob
from flurm.core.effects import Done
from flurm.core.jobs.targets import Target
from protocol.constants import INFINITE
from protocol.constants import MessageType as M
from protocol.errno import Errno
from protocol.messages import JobDescription, KillStep
from tests.support.controller.multi_user import ALICE, client_of, shared_controller, submit
from tests.support.faults.daemons import make_job_description
from tests.support.waiting import wait_until

REASON = "request exceeds the scheduling budget"


@pytest.fixture(scope="module")
def application(tmp_path_factory):
    directory = tmp_path_factory.mktemp("budget")
    with shared_controller(directory, scheduler_parameters="ignore_constraint_validation") as started:
        yield started


def update(application, job, **fields):
    request = JobDescription(job_id_str=str(job), **fields)
    return client_of(application, ALICE).request(M.REQUEST_UPDATE_JOB, request).return_code


def make_long_dependency(application):
    job_id = submit(application, ALICE, priority=0)
    return "after" + "".join(f":{job_id}+{minutes}" for minutes in range(1200))


def test_stored_job_over_budget_is_held_until_its_owner_fixes_it(application):
    job_id, alice = submit(application, ALICE), client_of(application, ALICE)
    constraint = "&".join(f"[a|x{number}]" for number in range(20))
    unchecked = UpdateJob(ALICE, Target(job_id), {"features": constraint}, now_s=alice.jobs()[job_id].submit_time)
    assert application.system.call(STATE_MANAGER, m.Request(unchecked)) == Done()
    wait_until(lambda: alice.jobs()[job_id].priority == 0)
    assert alice.jobs()[job_id].state_desc == REASON
    assert update(application, job_id, features="") == 0
    assert update(application, job_id, priority=INFINITE) == 0
    assert alice.jobs()[job_id].priority > 0
    assert alice.jobs()[job_id].state_desc != REASON


def test_long_constraint_is_not_parsed_for_each_of_many_array_tasks(application):
    array, constraint = submit(application, ALICE, array_inx="0-999", priority=0), "a|" * 2000
    assert update(application, f"{array}_[1-999]", features=constraint) == Errno.ESLURM_INVALID_ARRAY
    assert update(application, array, features=constraint) == 0


def test_tasks_with_many_dependencies_can_be_cancelled_but_not_split(application):
    array = submit(application, ALICE, array_inx="0-999", dependency=make_long_dependency(application))
    assert update(application, f"{array}_[1-999]", priority=0) == Errno.ESLURM_INVALID_ARRAY
    cancel = KillStep(sjob_id=f"{array}_[1-999]", signal=9)
    assert client_of(application, ALICE).request(M.REQUEST_KILL_JOB, cancel).return_code == 0


def test_aftercorr_is_charged_for_each_task(application):
    first = submit(application, ALICE, array_inx="0-999", priority=0)
    dependency = f"aftercorr:{first},{make_long_dependency(application)}"
    job = make_job_description("true", user_id=ALICE, group_id=ALICE, array_inx="0-999", dependency=dependency)
    assert (
        client_of(application, ALICE).request(M.REQUEST_SUBMIT_BATCH_JOB, job).return_code == Errno.ESLURM_INVALID_ARRAY
    )
