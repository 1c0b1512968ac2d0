"""Tests of the federation information that clients see, and of request rerouting between members."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from flurm.bridge.federation.info import federation_info
from flurm.bridge.federation.reroutes import reroute_request
from flurm.bridge.federation.sibling_status import SiblingStatus
from flurm.bridge.info.jobs import job_info
from flurm.bridge.jobs import queries
from flurm.core import commands as c
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.rest_api.packed import PackedReply
from protocol import messages as wire
from protocol.auth import Identity
from protocol.codec import decode_body, encode_body, pack
from protocol.constants import NO_VAL, JobStateFlag, MessageType, ShowFlag
from protocol.versions import NEWEST, Version
from tests.support.core.world import ALICE, ROOT
from tests.support.federation.harness import FederationHarness, start_remote_job


@pytest.fixture(scope="module")
def federated_jobs():
    """Return three clusters and the IDs of two jobs of cluster a: one running on b, one pending everywhere."""
    fed = FederationHarness("abc")
    running, pending = start_remote_job(fed), fed.a.submit()
    fed.deliver_all()
    for member in fed.members.values():
        sites = (site.with_(host=site.name, port=6817) for site in member.cluster.registry.sites.values())
        member.do(c.ChangeRegistry(member.cluster.registry.version, tuple(sites), now_s=1000))
    return fed, {"runs": running, "waits": pending}


def make_request(action: str, job_id: int):
    """Return (message type, body) for the named action on a job."""
    step = wire.StepId(job_id=job_id, step_id=0 if action == "step" else NO_VAL)
    return {
        "update": (MessageType.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job_id))),
        "requeue": (MessageType.REQUEST_JOB_REQUEUE, wire.RequeueJob(job_id)),
        "fail": (MessageType.REQUEST_JOB_REQUEUE, wire.RequeueJob(job_id, flags=JobStateFlag.LAUNCH_FAILED)),
        "cancel": (MessageType.REQUEST_KILL_JOB, wire.KillStep(step, str(job_id))),
        "step": (MessageType.REQUEST_CANCEL_JOB_STEP, wire.KillStep(step)),
        "suspend": (MessageType.REQUEST_SUSPEND, wire.SuspendJob(job_id_str=str(job_id))),
        "notify": (MessageType.REQUEST_JOB_NOTIFY, wire.JobNotify(step)),
        "join": (MessageType.REQUEST_HET_JOB_ALLOC_INFO, wire.AllocationInfoRequest(job_id)),
    }[action]


@pytest.mark.parametrize(
    ("action", "job", "expected"),
    [
        ("update", "runs", "aaa"),
        ("requeue", "runs", "aaa"),
        ("fail", "runs", "abc"),
        ("cancel", "waits", "aaa"),
        ("cancel", "runs", "aba"),
        ("step", "runs", "bbb"),
        ("suspend", "runs", "bbb"),
        ("notify", "runs", "bbb"),
        ("join", "runs", "bbc"),
        ("join", "waits", "abc"),
    ],
)
def test_request_is_rerouted_to_responsible_cluster(federated_jobs, action, job, expected):
    fed, ids = federated_jobs

    def final_cluster(name: str) -> str:
        """Follow reroutes from the named cluster and return the one that handles the request."""
        context = replace(fed.members[name].context(Version.V24_11), sibling_status={1: SiblingStatus(is_open=True)})
        reroute = reroute_request(*make_request(action, ids[job]), context)
        return name if reroute is None else final_cluster(reroute[1].working_cluster_rec.control_host)

    assert "".join(map(final_cluster, "abc")) == expected


def test_http_error_names_responsible_cluster(federated_jobs, monkeypatch):
    fed, ids = federated_jobs
    request = make_request("update", ids["waits"])
    kind, body = reroute_request(*request, fed.b.context(NEWEST))
    monkeypatch.setattr(
        HttpUser, "_dispatch", lambda self, data, request_id: PackedReply(kind, NEWEST, encode_body(kind, body, NEWEST))
    )
    with pytest.raises(PersistentRpcError, match="must be sent to cluster a"):
        HttpUser(SimpleNamespace(env=SimpleNamespace(request_ids=None)), Identity(ALICE, ALICE)).ask(*request)


def test_copy_is_cancelled_locally_while_origin_is_unreachable(federated_jobs):
    fed, ids = federated_jobs
    assert reroute_request(*make_request("cancel", ids["waits"]), fed.b.context(Version.V24_11)) is None


@pytest.mark.parametrize("version", [Version.V22_05, Version.V24_11, max(Version)])
def test_revoked_job_is_listed_only_with_all_flag_and_shows_siblings(federated_jobs, version):
    fed, ids = federated_jobs
    context = replace(fed.a.context(version), uid=ALICE if version == Version.V22_05 else ROOT)

    def list_jobs(flags: int) -> list[wire.JobInfo]:
        return decode_body(*queries.job_info(wire.JobInfoRequest(show_flags=flags), context), version).jobs

    rows = [(e.fed_origin_str, e.fed_siblings_active_str, e.fed_siblings_viable_str) for e in list_jobs(ShowFlag.ALL)]
    assert rows == [("a", "b", "a,b,c"), ("a", "a,b,c", "a,b,c")]
    expected = job_info(context.cluster, fed.a.job(ids["waits"]), version, 0, context.names.user)
    assert [pack(job, version) for job in list_jobs(0)] == [pack(expected, version)]


def test_federation_info_shows_connection_state(federated_jobs):
    fed, _ = federated_jobs
    context = replace(fed.a.context(Version.V24_11), sibling_status={2: SiblingStatus(is_open=True, sync_sent=True)})
    rows = federation_info(None, context)[1].cluster_list
    assert [(e.name, e.fed_id, e.fed_send_open, e.fed_recv_open) for e in rows] == [
        ("a", 1, 0, 0),
        ("b", 2, 1, 0),
        ("c", 3, 0, 0),
    ]
