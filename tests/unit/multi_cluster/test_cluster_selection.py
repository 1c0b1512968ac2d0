"""Tests of the cluster to which FLURM's clients submit a job, and of the sibling copies that they display."""

import pytest

from flurm.api.job_refs import parse_job_ref
from flurm.client import batch_submit, cluster_selection, federation
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.job_monitor import fetch_job_records
from flurm.client.sbatch.command import run_test_only
from flurm.client.sbatch.request import Script
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.job_options import int_option
from flurm.client.steps.step_ids import parse_selected_step, parse_step_id
from flurm.rest.tables.common import parse_job_selector
from protocol import messages as w
from protocol.constants import JobState, JobStateFlag
from protocol.errno import Errno

FEDERATED_JOB_ID = 1 << 26 | 7


class FakeController(ControllerClient):
    """A controller client that returns or raises a fixed response and counts requests."""

    def __init__(self, name, response, *, is_remote=True, federation=""):
        super().__init__([], None, cluster=name)
        self.response, self.is_remote, self.federation, self.request_count = response, is_remote, federation, 0

    def request(self, *request, **options):
        self.request_count += 1
        if isinstance(self.response, RpcError):
            raise self.response
        return self.response


def controller_starting_at(name, at_s, preempts=None, **options):
    """Return a fake controller whose will-run response predicts a start at `at_s`."""
    return FakeController(name, w.WillRunResponse(start_time=at_s, preemptee_job_id=preempts), **options)


def choose_cluster(*controllers):
    return cluster_selection.choose_cluster("sbatch", controllers, [w.JobDescription()], None).cluster


def test_selection_prefers_earliest_start_then_fewest_preemptions_then_local():
    assert (
        choose_cluster(controller_starting_at("home", 20, is_remote=False), controller_starting_at("far", 10, [1, 2]))
        == "far"
    )
    assert (
        choose_cluster(controller_starting_at("home", 10, [1], is_remote=False), controller_starting_at("far", 10))
        == "far"
    )
    assert (
        choose_cluster(controller_starting_at("far", 10), controller_starting_at("home", 10, is_remote=False)) == "home"
    )


def test_first_responding_member_represents_its_federation():
    unreachable = FakeController("a", RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR), federation="f")
    last = controller_starting_at("c", 5, federation="f")
    assert (choose_cluster(unreachable, controller_starting_at("b", 10, federation="f"), last), last.request_count) == (
        "b",
        0,
    )
    with pytest.raises(CommandError, match="Can't run on any"):
        choose_cluster(unreachable, unreachable)


@pytest.mark.parametrize(
    ("fields", "cluster"), [({}, "far"), ({"clusters": "home,near"}, "near"), ({"array_inx": "1-3"}, "home")]
)
def test_will_run_reports_sibling_with_earliest_start(monkeypatch, capsys, fields, cluster):
    members = [
        controller_starting_at("home", 30),
        controller_starting_at("near", 20),
        controller_starting_at("far", 10),
    ]
    for member in members:
        member.response.node_list = member.cluster
    unreachable = FakeController("away", RpcError(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR))
    monkeypatch.setattr(cluster_selection, "federation_members", lambda _: [*members, unreachable])
    run_test_only(w.JobDescription(**fields), members[0])
    assert f" on nodes {cluster} " in capsys.readouterr().err


def test_listing_shows_running_copy_and_hides_sibling_local_jobs():
    revoked = w.JobInfo(job_id=FEDERATED_JOB_ID, job_state=JobState.PENDING | JobStateFlag.REVOKED)
    running, local, remote = (
        w.JobInfo(job_id=FEDERATED_JOB_ID, job_state=JobState.RUNNING),
        *(w.JobInfo(job_id=n) for n in (1, 2)),
    )
    members = [FakeController("a", [revoked, local]), FakeController("b", [remote, running])]
    assert federation.load_federated_jobs(members, FakeController.request) == [running, local]
    assert federation.load_federated_jobs(members, FakeController.request, all_copies=True) == [revoked, local, running]


def test_single_cluster_client_rejects_script_for_another_cluster():
    with pytest.raises(CommandError, match="'far' is another cluster"):
        batch_submit.build_submission(
            Script("#!/bin/sh\n#SBATCH -M home,far\n", "job", []), [], "", FakeController("home", None)
        )


@pytest.mark.parametrize("job_id", [15 << 26 | 1, 60 << 26 | 1, 63 << 26 | 0x03FF0000, 1 << 32])
def test_job_ids_of_high_federation_members_are_parsed(job_id):
    readers = (
        lambda text: parse_job_ref(text)[0],
        lambda text: (parse_step_id(f"{text}.0") or parse_selected_step(text).step_id).job_id,
        lambda text: parse_selected_step(f"{text}_3.batch").step_id.job_id,
        lambda text: parse_job_selector(text).step_id.job_id,
        lambda text: int_option({"jobid": text}, "jobid", CommandLog("srun", False)),
        lambda text: (
            fetch_job_records(text, FakeController("a", w.JobInfoResponse(jobs=[w.JobInfo(job_id=job_id)])))[0].job_id
        ),
    )
    for read in readers:
        if job_id < 1 << 32:
            assert read(str(job_id)) == job_id
        else:
            with pytest.raises((ValueError, CommandError, RpcError)):
                read(str(job_id))
