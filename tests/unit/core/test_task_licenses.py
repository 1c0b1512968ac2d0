"""Tests for the licenses in --tres-per-task, and for the controller's checks of that option."""

import pytest

from flurm.bridge.federation.descriptions import rebuild_request
from flurm.bridge.jobs import steps
from flurm.core.effects import Done
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.versions import NEWEST
from tests.support.bridge.request_helpers import make_job_description
from tests.support.bridge.step_requests import make_step_context, make_step_request
from tests.support.scheduling.site import SchedulingSite


@pytest.fixture
def site():
    return SchedulingSite("Licenses=a:6,b:2048,untracked\nAccountingStorageTRES=license/a,license/b\nGresTypes=gpu")


def submit(site, text="license/a=2", **fields):
    return site.send_rpc(MessageType.REQUEST_SUBMIT_BATCH_JOB, make_job_description(tres_per_task=text, **fields))


def update(site, job_id, **fields):
    return site.send_rpc(MessageType.REQUEST_UPDATE_JOB, wire.JobDescription(job_id=job_id, **fields), 0)


@pytest.mark.parametrize(
    ("text", "fields", "licenses"),
    [
        ("license/a=2", {}, "a=2"),
        ("license/a=2", {"min_nodes": 2}, "a=4"),
        ("license/a=2", {"ntasks_per_node": 2}, "a=4"),
        ("license/a=2", {"num_tasks": 2, "licenses": "a:1,b"}, "a:1,b,a=4"),
        ("license/a,cpu=1,license:b:1k", {"num_tasks": 2}, "a=2,b=2048"),
        ("license/a=0", {}, None),
    ],
)
def test_licenses_of_all_tasks_are_added_to_job(site, text, fields, licenses):
    assert site.job(submit(site, text, **fields).job_id).spec.licenses == licenses


def test_job_waits_for_licenses_of_its_tasks(site):
    first, second = (submit(site, num_tasks=2).job_id for _ in range(2))
    site.wait()
    assert (site.states(first), site.reason(second)) == ("RUNNING", "Licenses")


@pytest.mark.parametrize("fields", [{"num_tasks": 4}, {"licenses": "a:5"}, {"licenses": "a|b"}, {"text": "license/z"}])
def test_impossible_licenses_are_rejected(site, fields):
    assert submit(site, **fields).code is Refusal.INVALID_LICENSES


def test_slurm_conf_must_track_the_license(site):
    assert "AccountingStorageTRES" in submit(site, "license/untracked").text


@pytest.mark.parametrize(
    ("changes", "licenses"),
    [
        ({"num_tasks": 1}, "a=1,b,a=2"),
        ({"tres_per_task": "license/b=3"}, "a=1,b,b=6"),
        ({"tres_per_task": ""}, "a=1,b"),
        ({"licenses": "b"}, "b"),
        ({"licenses": "b", "num_tasks": 3}, "b,a=6"),
        ({"comment": "x"}, "a=1,b,a=4"),
    ],
)
def test_update_recomputes_licenses(site, changes, licenses):
    job_id = submit(site, num_tasks=2, licenses="a=1,b", priority=0).job_id
    assert update(site, job_id, **changes) == Done()
    assert site.job(job_id).spec.licenses == licenses


def test_update_that_needs_too_many_licenses_is_rejected(site):
    assert update(site, submit(site, priority=0).job_id, num_tasks=4).code is Refusal.INVALID_LICENSES


def test_running_job_cannot_add_licenses(site):
    job_id = submit(site).job_id
    site.wait()
    assert update(site, job_id, tres_per_task="license/a=3").code is Refusal.JOB_NOT_PENDING


def test_resubmission_does_not_double_licenses(site):
    job = site.job(submit(site, licenses="b").job_id)
    request = rebuild_request(job, lambda digest: b"", (), NEWEST)
    assert (request.licenses, request.tres_per_task) == ("b", "license/a=2")


@pytest.mark.old_machine_version
def test_version_5_does_not_recompute_licenses(site):
    site.cluster = site.cluster.with_(machine_version=5)
    job_id = site.submit(tres_per_task="license/a=2")
    assert update(site, job_id, num_tasks=2) == Done()
    assert site.job(job_id).spec.licenses is None


@pytest.mark.parametrize(
    "text", ["cpu", "cpu=0", "cpu=2x", "gpu:1", "gres/gpu=x", "gres/gpu=", "mem=2", "license/", "license/a=x"]
)
def test_malformed_value_is_rejected_for_jobs_updates_and_steps(site, text):
    step = wire.StepCreateRequest(wire.StepId(job_id=site.run(), step_id=NO_VAL), tres_per_task=text)
    replies = (
        submit(site, text),
        update(site, site.submit(), tres_per_task=text),
        site.send_rpc(MessageType.REQUEST_JOB_STEP_CREATE, step),
    )
    assert [reply.code for reply in replies] == [Refusal.INVALID_TRES] * 3


@pytest.mark.parametrize(
    "text", ["cpu:1", "cpu=1,", "none", "junk", "gres/", "gres:gpu:t:0", "gres/gpu:t=0", "gres/gpu=t:0"]
)
def test_spellings_that_slurm_tolerates_are_accepted(site, text):
    assert submit(site, text).job_id


def create_step(site, job_id, **fields):
    record = make_step_request(
        step_id=wire.StepId(job_id=job_id, step_id=NO_VAL), num_tasks=1, cpu_count=1, min_nodes=1, max_nodes=1, **fields
    )
    return steps.create(record, make_step_context(site.cluster, config=site.config))


@pytest.mark.parametrize("gres", [None, "none"])
@pytest.mark.parametrize("text", ["license/a=x", "license/unknown=1", "license/untracked=1"])
def test_step_with_malformed_or_unknown_license_is_rejected(site, text, gres):
    assert create_step(site, site.run(), tres_per_task=text, tres_per_node=gres).code is Refusal.INVALID_TRES


@pytest.mark.parametrize("text", ["license/a=1", "license/untracked=1"])
def test_step_may_name_a_known_license_or_repeat_that_of_its_job(site, text):
    job_id = site.run(tres_per_task="license/untracked=1")
    assert create_step(site, job_id, tres_per_task=text).command.job_id == job_id
