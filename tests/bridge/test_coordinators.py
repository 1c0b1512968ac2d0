"""Under PrivateData=jobs a coordinator is listed the jobs of his accounts, and nobody else is."""

import pytest

from flurm.bridge.context import Context
from flurm.bridge.jobs import queries
from flurm.config.records import Config
from flurm.core.records.cluster import Accounting, Cluster
from flurm.core.records.jobs import Job, JobSpec
from flurm.core.records.registry import ROOT, Association, User, with_site
from flurm.core.records.tables import put_all
from protocol import messages as wire
from protocol.codec import decode_body
from protocol.versions import Version

BOSS, MEMBER, STRANGER = 1001, 1002, 1003


def listed(uid, function, request):
    cluster = Cluster(accounting=Accounting("controllers", True), machine_version=2)
    here = cluster.settings.cluster_name
    rows = [Association(here, name, id=number, parent=ROOT) for number, name in ((10, "lab"), (11, "shop"))]
    rows.append(User("boss", BOSS, coordinates=("lab",)))
    cluster = cluster.with_(own_registry=with_site(cluster.own_registry, here).with_rows(rows))
    specs = JobSpec(user_id=MEMBER, account="lab"), JobSpec(user_id=STRANGER, account="shop"), JobSpec(user_id=BOSS)
    cluster = put_all(cluster, [Job(number, spec) for number, spec in enumerate(specs, 1)])
    context = Context(cluster, Version.V22_05, uid, uid, 100, Config(slurm={"PrivateData": "jobs"}))
    msg_type, body = function(request, context)
    return [job.job_id for job in decode_body(msg_type, body, context.version).jobs]


@pytest.mark.parametrize(("uid", "ids"), [(BOSS, [1, 3]), (MEMBER, [1]), (STRANGER, [2])])
def test_who_is_listed_which_jobs(uid, ids):
    assert listed(uid, queries.job_info, wire.JobInfoRequest()) == ids


@pytest.mark.parametrize(("whose", "ids"), [(MEMBER, [1]), (STRANGER, [])])
def test_a_coordinator_asks_for_the_jobs_of_one_user(whose, ids):
    assert listed(BOSS, queries.job_user_info, wire.UserJobsRequest(user_id=whose)) == ids
