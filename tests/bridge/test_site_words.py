"""Words of SchedulerParameters and SlurmctldParameters by which a site takes more than others, or less."""

import pytest

from flurm.config.slurmconf.parameters import verdict, words_of
from flurm.core.effects import Done, Rejected, Submitted
from flurm.core.records.enums import Refusal
from flurm.core.records.triggers import TriggerKind, TriggerResource
from protocol import messages as wire
from protocol.constants import MessageType
from tests.bridge.sent import description
from tests.scheduling.site import ALICE, BOB, Site


def submit(site, **asked):
    """The job's id, or the refusal."""
    found = site.ask(MessageType.REQUEST_SUBMIT_BATCH_JOB, description(user_id=ALICE, group_id=ALICE, **asked))
    site.wait()
    return found.job_id if isinstance(found, Submitted) else found.code


def update(site, job, uid=ALICE, **asked):
    """The refusal, if any."""
    found = site.ask(MessageType.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job), **asked), uid)
    return found.code if isinstance(found, Rejected) else None


@pytest.mark.keys("SchedulerParameters.allow_zero_lic")
def test_a_job_may_wait_for_more_licenses_than_there_are_and_holds_up_nobody():
    site = Site("SchedulerParameters=allow_zero_lic", "Licenses=mat:2")
    jobs = submit(site, licenses="mat:3"), submit(site)
    assert site.states(*jobs) == "PENDING RUNNING"
    assert submit(site, licenses="other") is Refusal.INVALID_LICENSES
    assert update(site, jobs[0], licenses="mat:4") is None
    trial = site.ask(MessageType.REQUEST_JOB_WILL_RUN, description(user_id=ALICE, group_id=ALICE, licenses="mat:3"))
    assert trial == Rejected(Refusal.REQUESTED_NODE_CONFIG_UNAVAILABLE)


@pytest.mark.keys("SchedulerParameters.ignore_prefer_validation")
def test_a_job_may_prefer_a_feature_that_no_node_has():
    site = Site("SchedulerParameters=ignore_prefer_validation")
    assert site.states(site.run(prefer="soon")) == "RUNNING"
    assert update(site, site.submit(), prefer="soon") is None
    assert (site.submit(prefer="a&("), site.submit(features="soon")) == (
        Refusal.INVALID_PREFER,
        Refusal.INVALID_FEATURE,
    )


@pytest.mark.keys("SchedulerParameters.ignore_constraint_validation")
def test_a_job_may_wait_for_a_feature_that_no_node_has():
    site = Site("SchedulerParameters=ignore_constraint_validation", "EnforcePartLimits=ALL")
    job = site.run(features="soon")
    assert site.states(job, site.run()) == "PENDING RUNNING"
    assert update(site, job, features="later") is None
    assert site.submit(features="soon", min_nodes=9, num_tasks=9) is site.submit(min_nodes=9, num_tasks=9)
    assert site.submit(prefer="soon") is Refusal.INVALID_PREFER


@pytest.mark.keys("SchedulerParameters.disable_job_shrink")
@pytest.mark.parametrize("uid", [ALICE, 0])
def test_a_site_may_keep_running_jobs_at_their_size(uid):
    site = Site("SchedulerParameters=disable_job_shrink")
    job = site.run(2, min_nodes=2)
    assert update(site, job, uid, min_nodes=1) is update(site, job, uid, req_nodes="n1") is Refusal.NOT_SUPPORTED
    assert update(site, job, uid, min_nodes=2) is None
    assert len(site.job(job).node_names) == 2


@pytest.mark.keys("SchedulerParameters.max_submit_line_size")
def test_a_command_line_has_so_many_bytes():
    site = Site("SchedulerParameters=max_submit_line_size=100")
    assert site.states(submit(site, submit_line="x" * 100)) == "RUNNING"
    assert submit(site, submit_line="x" * 101) is Refusal.PATHNAME_TOO_LONG


@pytest.mark.keys("SlurmctldParameters.user_resv_delete")
def test_a_site_may_let_the_users_of_any_reservation_delete_it():
    site = Site("SlurmctldParameters=user_resv_delete")
    site.reserve(nodes="n1")
    delete = MessageType.REQUEST_DELETE_RESERVATION, wire.ReservationName("r")
    assert (site.ask(*delete, BOB).code, site.ask(*delete, ALICE)) == (Refusal.USER_ID_MISSING, Done())


@pytest.mark.keys("SlurmctldParameters.disable_triggers")
def test_a_site_may_take_no_triggers():
    site = Site("SlurmctldParameters=disable_triggers")
    trigger = wire.Trigger(
        trigger_array_res_type=TriggerResource.NODE,
        trigger_array_trig_type=TriggerKind.DOWN,
        trigger_array_program="/bin/true",
    )
    found = site.ask(MessageType.REQUEST_TRIGGER_SET, wire.TriggerMessage([trigger]), 0)
    assert found == Rejected(Refusal.DISABLED)


def test_a_word_of_slurm_that_does_not_act_is_not_taken_for_a_slip_of_the_pen():
    words = words_of("SchedulerParameters", "bf_max_job_start=100,sbatch_wait_nodes,bf_windw=60")
    told = [verdict("SchedulerParameters", word, row)[1] for word, row, _ in words]
    assert ["did you mean" in each for each in told] == [False, False, True]
