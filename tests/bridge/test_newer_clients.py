"""What clients after 22.05 ask for and show, against what slurmctld 24.11 and 26.05 were seen to do."""

from dataclasses import replace

import pytest

from flurm.bridge.calls import Call
from flurm.bridge.jobs import steps
from flurm.bridge.nodes import launch
from flurm.bridge.nodes.credentials import sluid_of
from flurm.bridge.shown.jobs import job_info
from flurm.bridge.shown.steps import allocation, job_states
from flurm.core.effects import StepCreated
from flurm.core.jobs.step_tasks import ARBITRARY
from flurm.core.records.enums import Refusal
from protocol import messages as wire
from protocol.constants import JOB_STATE_END, NO_VAL
from protocol.constants import MessageType as M
from protocol.versions import NEWEST, Version
from tests.bridge import sent
from tests.bridge.sent import description
from tests.bridge.test_steps import AUTHORITY
from tests.core.world import ALICE, World
from tests.resources.test_cards import GpuSite
from tests.scheduling.site import Site


def shown(site, job_id, version=NEWEST):
    return job_info(site.cluster, site.job(job_id), version, 0, str)


def test_a_job_that_lists_more_nodes_than_it_takes_runs_on_one_that_is_free():
    site = Site(nodes=4)
    site.run(2, required_nodes="n2")
    assert site.job(site.run(required_nodes="n[2-3]", max_nodes=1)).node_names == ("n3",)


def test_a_step_that_lists_more_nodes_than_it_takes_runs_on_one_that_its_job_has():
    site = Site(nodes=4)
    job_id = site.run(2, required_nodes="n[1,3]", min_nodes=2)
    asked = wire.StepCreateRequest(
        step_id=wire.StepId(0, job_id, NO_VAL, NO_VAL), node_list="n[2-4]", min_nodes=1, max_nodes=1, num_tasks=1,
        cpu_count=1, array_task_id=NO_VAL, resv_port_cnt=0xFFFE,
    )  # fmt: skip
    reply = site.do(steps.create(asked, replace(site.context(ALICE), authority=AUTHORITY)).command)
    assert isinstance(reply, StepCreated), reply
    assert [share.node for share in site.cluster.steps[job_id].running[0].shares] == ["n3"]


def test_a_step_whose_list_places_each_task_has_no_node_without_one():
    site = Site(nodes=3)
    job_id = site.run(3, min_nodes=3)
    asked = wire.StepCreateRequest(
        step_id=wire.StepId(0, job_id, NO_VAL, NO_VAL), node_list="n3,n1,n3", min_nodes=3, max_nodes=3, num_tasks=3,
        cpu_count=3, array_task_id=NO_VAL, resv_port_cnt=0xFFFE, task_dist=ARBITRARY,
    )  # fmt: skip
    site.do(steps.create(asked, replace(site.context(ALICE), authority=AUTHORITY)).command)
    assert [(each.node, each.tasks) for each in site.cluster.steps[job_id].running[0].shares] == [("n1", 1), ("n3", 2)]


@pytest.mark.parametrize(
    ("version", "array", "name"),
    [(NEWEST, None, "slurm-%j.out"), (NEWEST, "1-2", "slurm-%A_%a.out"), (Version.V24_11, None, None)],
)
def test_the_usual_output_is_named_to_clients_that_do_not_fill_it_in(version, array, name):
    site = Site()
    job_id = site.ask(M.REQUEST_SUBMIT_BATCH_JOB, description(array_inx=array)).job_id
    assert shown(site, job_id, version).std_out == name


def test_a_file_that_is_named_by_the_unique_id_is_each_jobs_own():
    site = Site()
    one, other = site.job(site.submit()), site.job(site.submit())
    assert launch._file("%S.out", one) != launch._file("%S.out", other)
    assert [launch._file(kept, one) for kept in ("%%S%j", r"\%S")] == ["%%S%j", r"\%S"]


def test_srun_is_told_the_unique_id_for_the_names_of_its_files():
    site = Site()
    job, names = site.job(site.run()), site.context(ALICE).names
    told = [allocation(site.cluster, job, names, each).step_id.sluid for each in (NEWEST, Version.V24_11)]
    assert told == [sluid_of(job, NEWEST), 0]


def test_a_job_shows_the_licenses_that_it_was_given():
    site = Site("Licenses=solver:1")
    runs, waits = site.run(licenses="solver"), site.run(licenses="solver")
    assert [shown(site, each).licenses_allocated for each in (runs, waits)] == ["solver:1", None]


def test_the_states_of_parts_name_their_whole():
    site = Site()
    part = site.job(site.submit()).with_(id=8, parts=(7, 8))
    assert job_states([part]).jobs[0].het_job_id == 7


@pytest.mark.parametrize(("uid", "outcome"), [(0, ("CANCELLED", "too hot")), (ALICE, ("RUNNING", None))])
def test_only_an_operator_cancels_a_job_with_a_comment(uid, outcome):
    site = Site()
    job_id = site.run()
    asked = wire.KillJobs(state=JOB_STATE_END, signal=9, jobs_array=[str(job_id)], admin_comment="too hot")
    site.ask(M.REQUEST_KILL_JOBS, asked, uid)
    assert (site.states(job_id), site.job(job_id).spec.admin_comment) == outcome


@pytest.mark.parametrize("text", ["gres/gpu:1", "gres/gpu=1"])
def test_the_count_of_reserved_cards_may_follow_a_colon(text):
    site = GpuSite()
    asked = wire.ReservationUpdate(
        name="r", users="root", start_time=site.now_s, duration=60, node_list="g1", tres_str=text
    )
    site.ask(M.REQUEST_CREATE_RESERVATION, asked, 0)
    assert site.cluster.reservations["r"].gres == f"{text[:-2]}=1"


def test_who_leaves_a_choice_of_qos_is_told_to_make_it():
    site = Site("AccountingStorageEnforce=qos")
    site.qos("high")
    reply = site.ask(M.REQUEST_SUBMIT_BATCH_JOB, description(qos="normal,high"))
    assert reply.code is Refusal.INVALID_QOS and "specify a single QOS" in reply.text


@pytest.mark.parametrize("empty", ["", ","])
def test_a_partition_that_a_template_has_left_empty_is_the_default_one(empty):
    site = Site()
    job_id = site.ask(M.REQUEST_SUBMIT_BATCH_JOB, description(partition=empty)).job_id
    assert site.job(job_id).partition == site.job(site.submit()).partition


def test_a_requeued_job_is_shown_as_submitted_when_its_record_in_the_history_is():
    site = World()
    job = site.start()
    site.now_s += 50
    site.requeue(job)
    assert shown(site, job).submit_time == site.now_s


@pytest.mark.parametrize(
    ("version", "text", "is_refused"),
    [
        (Version.V26_05, "afterok:{0},afterany:{0}?singleton", True),
        (Version.V26_05, "afterok:{0}?afterany:{0},singleton", True),
        (Version.V26_05, "afterok:{0}_[1,2]?singleton", False),
        (Version.V26_05, "afterok:{0},singleton", False),
        (Version.V24_11, "afterok:{0},afterany:{0}?singleton", False),
    ],
)
def test_a_dependency_with_both_separators_is_refused_since_26_05(version, text, is_refused):
    world = World()
    dependency, waiting = text.format(world.submit(array="1-2", hold=True)), world.submit(hold=True)
    context = replace(sent.context(), cluster=world.cluster, version=version)
    for request, record in (
        (M.REQUEST_SUBMIT_BATCH_JOB, description(dependency=dependency)),
        (M.REQUEST_RESOURCE_ALLOCATION, description(dependency=dependency, script=None)),
        (M.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(waiting), dependency=dependency)),
    ):
        answer = sent.ask(request, record, context)
        assert answer.code is Refusal.DEPENDENCY if is_refused else isinstance(answer, Call)
