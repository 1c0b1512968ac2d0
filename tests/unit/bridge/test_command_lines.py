"""Without a slurm.conf, only a job's owner and operators see its command line."""

import pytest

from flurm.bridge.context import Context
from flurm.bridge.handler_results import RetainedJobQuery
from flurm.bridge.info.response_cache import ResponseCache
from flurm.bridge.jobs import queries, retained_jobs
from flurm.config.records import Config
from flurm.core.records.jobs import Job, JobSpec, Script
from flurm.core.records.tables import put_new_jobs
from protocol import messages as wire
from protocol.codec import decode_body
from protocol.constants import NO_VAL
from protocol.versions import NEWEST, Version
from tests.support.core.shared_lab import CAROL, SharedLab
from tests.support.core.world import ALICE, BOB, EMPTY_CLUSTER, ROOT

JOBS = [
    Job(number, JobSpec(user_id=uid), Script("train", argv=(f"job{number}",), submit_line=f"TOKEN={number}"), end_s=999)
    for number, uid in enumerate((ALICE, BOB, ALICE), 1)
]
CLUSTER = put_new_jobs(EMPTY_CLUSTER.with_(settings=EMPTY_CLUSTER.settings.with_(job_retention_s=60)), JOBS)
READERS = [(ALICE, [1, 3]), (BOB, [2]), (CAROL, []), (ROOT, [1, 2, 3])]
LAB = Config()


def shown(handler, request, uid, version=NEWEST, config=LAB, cache=None):
    """Return the IDs of the jobs whose command line is in a response."""
    context = Context(CLUSTER, version, uid, uid, 1000, config, response_cache=cache or ResponseCache())
    msg_type, body = handler(request, context)
    jobs = decode_body(msg_type, bytes(body), version).jobs
    return [job.job_id or job.step_id.job_id for job in jobs if job.command or job.submit_line]


@pytest.mark.parametrize("version", [Version.V22_05, NEWEST], ids=lambda version: version.name)
def test_users_who_share_the_cached_listing_each_see_their_own(version):
    cache = ResponseCache()
    for uid, expected in READERS * 2:
        assert shown(queries.job_info, wire.JobInfoRequest(), uid, version, cache=cache) == expected


@pytest.mark.parametrize(("uid", "expected"), READERS)
def test_listing_of_one_user(uid, expected):
    assert shown(queries.job_user_info, wire.UserJobsRequest(user_id=BOB), uid) == [2] * (2 in expected)


@pytest.mark.parametrize(("uid", "expected"), READERS)
def test_single_job(uid, expected):
    assert shown(queries.job_info_single, wire.JobIdRequest(job_id=2), uid) == [2] * (2 in expected)


@pytest.mark.parametrize(("uid", "expected"), READERS)
def test_purged_job(uid, expected):
    def answer(query, context):
        return retained_jobs.build_response(query, JOBS[1:2], {}, context)

    assert shown(answer, RetainedJobQuery(2, False), uid) == [2] * (2 in expected)


@pytest.mark.parametrize(("uid", "expected"), [(ALICE, "TOKEN=1"), (BOB, None), (ROOT, "TOKEN=1")])
def test_steps(uid, expected):
    lab = SharedLab()
    lab.sbatch(ALICE, submit_line="TOKEN=1")
    lab.cycle()
    request = wire.StepInfoRequest(step_id=wire.StepId(0, NO_VAL, NO_VAL, NO_VAL))
    _, response = queries.step_info(request, Context(lab.cluster, NEWEST, uid, uid, 1000, lab.config))
    assert [step.submit_line for step in response.job_steps if step.name == "batch"] == [expected]


def test_everybody_sees_them_under_a_slurm_conf():
    site = Config(slurm_conf="/etc/slurm/slurm.conf")
    assert shown(queries.job_info, wire.JobInfoRequest(), CAROL, config=site) == [1, 2, 3]
