"""Where FLURM's commands send a job, and which of its copies they show."""

import pytest

from flurm.api.names import number_of
from flurm.client import clusters, federation, submitting
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.following import records_of
from flurm.client.sbatch.command import foretell
from flurm.client.sbatch.request import Script
from flurm.client.steps.asking import number
from flurm.client.steps.names import selected, step_named
from flurm.client.steps.voice import Voice
from flurm.rest.tables.common import job_named
from protocol import messages as w
from protocol.constants import JobState, JobStateFlag
from protocol.errno import Errno

FEDERATED = 1 << 26 | 7


class Answering(Controller):
    def __init__(self, name, answer, *, is_remote=True, federation=""):
        super().__init__([], None, cluster=name)
        self.answer, self.is_remote, self.federation, self.asked = answer, is_remote, federation, 0

    def ask(self, *request, **how):
        self.asked += 1
        if isinstance(self.answer, Refused):
            raise self.answer
        return self.answer


def starting(name, at_s, preempts=None, **more):
    return Answering(name, w.WillRunResponse(start_time=at_s, preemptee_job_id=preempts), **more)


def chosen(*found):
    return clusters.choose("sbatch", found, [w.JobDescription()], None).cluster


def test_a_job_goes_where_it_starts_first_then_where_it_preempts_least_then_home():
    assert chosen(starting("home", 20, is_remote=False), starting("far", 10, [1, 2])) == "far"
    assert chosen(starting("home", 10, [1], is_remote=False), starting("far", 10)) == "far"
    assert chosen(starting("far", 10), starting("home", 10, is_remote=False)) == "home"


def test_the_first_of_a_federation_that_answers_speaks_for_it():
    away = Answering("a", Refused(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR), federation="f")
    last = starting("c", 5, federation="f")
    assert (chosen(away, starting("b", 10, federation="f"), last), last.asked) == ("b", 0)
    with pytest.raises(CommandError, match="Can't run on any"):
        chosen(away, away)


@pytest.mark.parametrize(
    ("asked", "cluster"), [({}, "far"), ({"clusters": "home,near"}, "near"), ({"array_inx": "1-3"}, "home")]
)
def test_a_test_of_a_job_is_answered_by_the_sibling_that_would_start_it_first(monkeypatch, capsys, asked, cluster):
    members = [starting("home", 30), starting("near", 20), starting("far", 10)]
    for each in members:
        each.answer.node_list = each.cluster
    away = Answering("away", Refused(Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR))
    monkeypatch.setattr(clusters, "with_siblings", lambda _: [*members, away])
    foretell(w.JobDescription(**asked), members[0])
    assert f" on nodes {cluster} " in capsys.readouterr().err


def test_of_a_job_the_copy_that_runs_is_shown_and_nothing_of_a_siblings_own_past():
    revoked = w.JobInfo(job_id=FEDERATED, job_state=JobState.PENDING | JobStateFlag.REVOKED)
    running, here, there = (
        w.JobInfo(job_id=FEDERATED, job_state=JobState.RUNNING),
        *(w.JobInfo(job_id=n) for n in (1, 2)),
    )
    members = [Answering("a", [revoked, here]), Answering("b", [there, running])]
    assert federation.jobs_of(members, Answering.ask) == [running, here]
    assert federation.jobs_of(members, Answering.ask, every_copy=True) == [revoked, here, running]


def test_who_cannot_follow_a_job_elsewhere_refuses_a_script_that_names_another_cluster():
    with pytest.raises(CommandError, match="'far' is another cluster"):
        submitting.described(Script("#!/bin/sh\n#SBATCH -M home,far\n", "job", []), [], "", Answering("home", None))


@pytest.mark.parametrize("job_id", [15 << 26 | 1, 60 << 26 | 1, 63 << 26 | 0x03FF0000, 1 << 32])
def test_the_jobs_of_every_member_of_a_large_federation_can_be_named(job_id):
    readers = (
        lambda text: number_of(text)[0],
        lambda text: (step_named(f"{text}.0") or selected(text).step_id).job_id,
        lambda text: selected(f"{text}_3.batch").step_id.job_id,
        lambda text: job_named(text).step_id.job_id,
        lambda text: number({"jobid": text}, "jobid", Voice("srun", False)),
        lambda text: records_of(text, Answering("a", w.JobInfoResponse(jobs=[w.JobInfo(job_id=job_id)])))[0].job_id,
    )
    for read in readers:
        if job_id < 1 << 32:
            assert read(str(job_id)) == job_id
        else:
            with pytest.raises((ValueError, CommandError, Refused)):
                read(str(job_id))
