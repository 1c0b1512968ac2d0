"""What clients are shown of a federation, and to which cluster they are sent."""

from dataclasses import replace

import pytest

from flurm.bridge.federation.contacts import Contact
from flurm.bridge.federation.reroutes import rerouted
from flurm.bridge.federation.shown import federation_info
from flurm.bridge.jobs import queries
from flurm.bridge.shown.jobs import job_info
from flurm.core import commands as c
from flurm.web.asking import Asker, TurnedDown
from protocol import messages as wire
from protocol.auth import Identity
from protocol.codec import decode_body, encode_body, pack
from protocol.constants import NO_VAL, JobStateFlag, MessageType, ShowFlag
from protocol.frame import Frame
from protocol.versions import NEWEST, Version
from tests.core.world import ALICE, ROOT
from tests.federation.league import League
from tests.federation.test_jobs import away


@pytest.fixture(scope="module")
def shared():
    """Three clusters; one job of a runs on b, and one waits on all."""
    league = League("abc")
    runs, waits = away(league), league.a.submit()
    league.talk()
    for each in league.members.values():
        sites = (site.with_(host=site.name, port=6817) for site in each.cluster.registry.sites.values())
        each.do(c.ChangeRegistry(each.cluster.registry.version, tuple(sites), now_s=1000))
    return league, {"runs": runs, "waits": waits}


def request_to(what: str, job_id: int):
    step = wire.StepId(job_id=job_id, step_id=0 if what == "step" else NO_VAL)
    return {
        "update": (MessageType.REQUEST_UPDATE_JOB, wire.JobDescription(job_id_str=str(job_id))),
        "requeue": (MessageType.REQUEST_JOB_REQUEUE, wire.RequeueJob(job_id)),
        "fail": (MessageType.REQUEST_JOB_REQUEUE, wire.RequeueJob(job_id, flags=JobStateFlag.LAUNCH_FAILED)),
        "cancel": (MessageType.REQUEST_KILL_JOB, wire.KillStep(step, str(job_id))),
        "step": (MessageType.REQUEST_CANCEL_JOB_STEP, wire.KillStep(step)),
        "suspend": (MessageType.REQUEST_SUSPEND, wire.SuspendJob(job_id_str=str(job_id))),
        "notify": (MessageType.REQUEST_JOB_NOTIFY, wire.JobNotify(step)),
        "join": (MessageType.REQUEST_HET_JOB_ALLOC_INFO, wire.AllocationInfoRequest(job_id)),
    }[what]


@pytest.mark.parametrize(
    ("what", "job", "answer"),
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
def test_whichever_cluster_is_asked_the_one_that_decides_answers(shared, what, job, answer):
    league, ids = shared

    def who_answers(name: str) -> str:
        context = replace(league.members[name].context(Version.V24_11), contacts={1: Contact(is_open=True)})
        told = rerouted(*request_to(what, ids[job]), context)
        return name if told is None else who_answers(told[1].working_cluster_rec.control_host)

    assert "".join(map(who_answers, "abc")) == answer


def test_over_http_the_cluster_to_ask_is_named(shared, monkeypatch):
    league, ids = shared
    request = request_to("update", ids["waits"])
    kind, body = rerouted(*request, league.b.context(NEWEST))
    monkeypatch.setattr(Asker, "_served", lambda self, data: Frame(kind, NEWEST, 0, encode_body(kind, body, NEWEST)))
    with pytest.raises(TurnedDown, match="must be sent to cluster a"):
        Asker(None, Identity(ALICE, ALICE)).ask(*request)


def test_a_copy_is_cancelled_where_it_is_while_its_origin_is_away(shared):
    league, ids = shared
    assert rerouted(*request_to("cancel", ids["waits"]), league.b.context(Version.V24_11)) is None


@pytest.mark.parametrize("version", [Version.V22_05, Version.V24_11, max(Version)])
def test_a_revoked_job_is_listed_only_among_all_and_each_with_its_siblings(shared, version):
    league, ids = shared
    context = replace(league.a.context(version), uid=ALICE if version == Version.V22_05 else ROOT)

    def listed(flags: int) -> list[wire.JobInfo]:
        return decode_body(*queries.job_info(wire.JobInfoRequest(show_flags=flags), context), version).jobs

    shown = [(e.fed_origin_str, e.fed_siblings_active_str, e.fed_siblings_viable_str) for e in listed(ShowFlag.ALL)]
    assert shown == [("a", "b", "a,b,c"), ("a", "a,b,c", "a,b,c")]
    plainly = job_info(context.cluster, league.a.job(ids["waits"]), version, 0, context.names.user)
    assert [pack(each, version) for each in listed(0)] == [pack(plainly, version)]


def test_the_federation_is_shown_with_its_connections(shared):
    league, _ = shared
    context = replace(league.a.context(Version.V24_11), contacts={2: Contact(is_open=True, has_told=True)})
    shown = federation_info(None, context)[1].cluster_list
    assert [(e.name, e.fed_id, e.fed_send_open, e.fed_recv_open) for e in shown] == [
        ("a", 1, 0, 0),
        ("b", 2, 1, 0),
        ("c", 3, 0, 0),
    ]
