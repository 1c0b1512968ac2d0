"""The destinations in the cluster state, the notifications that jobs cause, and their text."""

import errno
from types import SimpleNamespace

import msgspec
import pytest

from flurm.accounting.events.audit import audit_events
from flurm.app.notification_text import compose
from flurm.bridge import extensions
from flurm.bridge.context import Context
from flurm.bridge.jobs.fault_tolerance import with_fault_tolerance
from flurm.config import Config
from flurm.console.formatting import format_value, to_jsonable
from flurm.controller.notifications.events import notifications_for_change
from flurm.core import commands as c
from flurm.core import destinations, snapshot
from flurm.core.change_set import apply_tracked
from flurm.core.effects import Done, Rejected
from flurm.core.records.enums import Refusal
from flurm.core.records.fault_tolerance import NO_FAULT_TOLERANCE, FaultTolerance, IdleGpus
from flurm.core.records.jobs import JobSpec
from flurm.core.records.notifications import NotifyOptions
from flurm.raft.records import Entry, EntryKind
from flurm.storage.dump import describe_entry
from protocol.extensions import encode_request
from protocol.job_options import NOTIFY_EVENTS
from protocol.messages import ForwardData, JobDescription
from protocol.notifications import AddRequest, Listing, ListRequest, ProbeRequest, RemoveRequest
from protocol.versions import Version
from tests.support.core.world import ALICE, BOB, ROOT, World

SECRET = "s3cr3t"
ALL = NotifyOptions(NOTIFY_EVENTS)


class Site(World):
    """A world in which alice has the destination `phone`. `sent` has each message with its owner and destination."""

    def __init__(self) -> None:
        self.sent, self.config = [], Config(cluster_name="lab", notify_allow=("ntfy=https://a.test",))
        super().__init__()
        self.add("phone")

    def do(self, command):
        self.change = apply_tracked(self.cluster, command)
        self.cluster, env = self.change.outcome.cluster, SimpleNamespace(config=self.config)
        for owner, name, notification in notifications_for_change(self.change, 1):
            self.sent.append((owner, name, compose(env, notification, destinations.find(self.cluster, owner, name))))
        return self.change.outcome.reply

    def context(self, user=ALICE):
        return Context(self.cluster, Version.V24_11, user, user, self.now_s, self.config)

    def request(self, request, user=ALICE):
        result = extensions.forward_data(encode_request(request), self.context(user))
        if isinstance(result, Rejected):
            return result
        return (
            self.do(result.command) if hasattr(result, "command") else msgspec.json.decode(result[1].data, type=Listing)
        )

    def add(self, name, user=ALICE, host="a.test"):
        return self.request(AddRequest(name, "ntfy", f"https://{host}/{SECRET}", sends_output=False), user)

    def resolve(self, line, user=ALICE, array=None):
        record = JobDescription(script=f"#!/bin/sh\n#FLURM {line}\n", array_inx=array)
        return with_fault_tolerance(JobSpec(user_id=user), record, self.context(user))

    @property
    def titles(self):
        return [message.title for _, _, message in self.sent]

    @property
    def facts(self):
        return self.sent[-1][2].facts[:-1]


@pytest.fixture
def site():
    return Site()


def test_job_reports_its_start_retry_and_end_with_the_cause(site):
    job_id = site.start(notify=ALL, fault_tolerance=FaultTolerance(retries=1, retry_delay_s=0), name="tr\x1bain")
    site.now_s += 65
    site.end(job_id, 3 << 8)
    assert site.facts == ("It exited with code 3 after 1 min 5 s on n1.", "It has used 1 of 1 retries.")
    site.now_s += 5
    site.do(c.WakeJobs(now_s=site.now_s))
    site.schedule()
    site.end(job_id, 9)
    assert site.titles == [
        f"Job 1 (tr?ain) {text}" for text in ("started", "will be retried", "started again (run 2)", "failed")
    ]
    assert site.facts[0].startswith("It ended with signal 9") and site.facts[1].endswith("flurm why 1")


def test_job_without_notify_reports_nothing(site):
    site.end(site.start())
    assert site.sent == []


def test_requeue_and_cancellation_in_the_queue_are_told_apart(site):
    site.requeue(job_id := site.start(notify=NotifyOptions(("retry", "end"))))
    assert site.facts == ("It was requeued after 0 s on n1.",)
    site.finish_epilogs(job_id)
    site.kill(job_id)
    assert site.titles == ["Job 1 (job) was requeued", "Job 1 (job) was cancelled"]
    assert site.facts[0] == "It ended as CANCELLED while it was waiting in the queue."


def test_idle_warning_and_the_end_that_follows_have_the_evidence(site):
    job_id, evidence = site.start(notify=NotifyOptions(("idle", "fail"))), IdleGpus(700, 1000, 1, 31, 0, 1300)
    site.do(c.SetIdleWarning(job_id, 0, evidence, now_s=site.now_s))
    assert site.facts == (f"This job will be ended in 5 min unless it uses a GPU (idle_gpu_timeout): {evidence}.",)
    site.do(c.EndIdleJob(job_id, 0, evidence, now_s=site.now_s))
    assert site.facts[0] == f"It was ended for idle GPUs after 0 s on n1: {evidence}."
    assert site.titles == ["Job 1 (job) is not using its GPUs", "Job 1 (job) failed"]


def test_fail_selects_only_unsuccessful_ends(site):
    for status in (0, 256):
        site.end(site.start(notify=NotifyOptions(("fail",))), status)
    assert site.titles == ["Job 2 (job) failed"]


def test_only_the_owners_named_destinations_are_used(site):
    site.add("chat")
    site.add("chat", BOB)
    site.start(notify=NotifyOptions(("start",), ("chat",)))
    site.start(notify=ALL)
    assert [item[:2] for item in site.sent] == [(ALICE, "chat"), (ALICE, "phone"), (ALICE, "chat")]


def test_array_sends_one_summary(site):
    array_id = site.submit(notify=ALL, array="0-9")
    site.kill(f"{array_id}_[8-9]")
    while started := site.schedule():
        assert site.sent == []
        for job_id in started:
            site.end(job_id, 512 if site.job(job_id).array.task_id in (2, 3, 5) else 0)
    site.do(c.PurgeJobs(now_s=site.now_s + 1000, ids=tuple(site.cluster.jobs)))
    assert site.titles == ["Array 1 (job) ended: 5 of 10 tasks completed"]
    assert site.facts[:2] == ("Tasks: 5 COMPLETED, 2 CANCELLED, 3 FAILED.", "Failed tasks: 2-3,5.")
    assert site.facts[2].startswith("Task 1_2 exited with code 2")


@pytest.mark.parametrize("has_started", [False, True])
def test_cancelled_array_sends_one_summary(site, has_started):
    array_id = site.submit(notify=ALL, array="0-9")
    started = site.schedule() if has_started else []
    site.kill(array_id)
    for job_id in started:
        site.finish_epilogs(job_id)
    assert (site.titles, site.facts) == (["Array 1 (job) ended: 0 of 10 tasks completed"], ("Tasks: 10 CANCELLED.",))


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("--notify", ALL),
        ("--notify --notify-on fail,idle", NotifyOptions(("fail", "idle"))),
        ("--notify phone", NotifyOptions(NOTIFY_EVENTS, ("phone",))),
        ("--notify=phone --notify=none", None),
    ],
)
def test_directive_sets_notify_and_no_fault_tolerance(site, line, expected):
    spec = site.resolve(line)
    assert (spec.notify, spec.fault_tolerance) == (expected, NO_FAULT_TOLERANCE)


@pytest.mark.parametrize(
    ("line", "user", "text"),
    [
        ("--notify=phone", BOB, "flurm notify add"),
        ("--notify=phone,chat", ALICE, "no notification destination named chat"),
        ("--notify-on=end", ALICE, "needs --notify"),
        ("--notify --notify-on=stop", ALICE, "expected a list of start"),
        (f"--notify=https://a.test/{SECRET}", ALICE, "flurm notify add"),
    ],
)
def test_job_that_could_not_report_is_rejected(site, line, user, text):
    rejection = site.resolve(line, user)
    assert text in rejection.text and SECRET not in rejection.text


def test_array_that_would_never_report_is_rejected(site):
    assert "only a summary" in site.resolve("--notify --notify-on=start", array="1-3").text


def test_allow_list_is_checked_when_adding_and_submitting(site):
    assert site.add("other", host="b.test").code is Refusal.ACCESS_DENIED
    site.config = Config()
    assert "does not allow ntfy" in site.resolve("--notify").text
    assert [item.is_allowed for item in site.request(ListRequest()).destinations] == [False]


def test_other_users_cannot_list_test_or_remove_a_destination(site):
    assert site.request(ListRequest(), BOB).destinations == []
    assert site.request(ListRequest(ALICE), BOB).code is Refusal.ACCESS_DENIED
    assert site.request(RemoveRequest("phone", ALICE), BOB).code is Refusal.ACCESS_DENIED
    for request in (RemoveRequest("phone"), ProbeRequest("phone")):
        assert "no notification destination" in site.request(request, BOB).text
    assert site.sent == [] and destinations.find(site.cluster, ALICE, "phone")


def test_administrator_lists_and_removes_a_users_destination(site):
    assert [item.name for item in site.request(ListRequest(ALICE), ROOT).destinations] == ["phone"]
    assert site.request(RemoveRequest("phone", ALICE), ROOT) == Done() and not site.cluster.destinations


def test_bad_requests_change_nothing(site):
    for number in range(destinations.MAX_PER_USER - 1):
        site.add(f"d{number}")
    before = site.cluster.destinations
    replies = [site.add(name) for name in ("phone", "more", "all", "a,b", "")]
    replies.append(site.request(RemoveRequest("d0", 1 << 70)))
    for data in (b"\xff", b"[" * 30000, b'{"type":"add"}'):
        record = ForwardData("/dev/null/flurm-notify", len(data), data)
        assert extensions.forward_data(record, site.context(ALICE))[1].return_code == errno.EBADMSG
    assert {reply.code for reply in replies} == {Refusal.INVALID_ARGUMENT} and site.cluster.destinations == before


def test_secret_is_stored_but_never_shown(site):
    command = site.change.command
    entry = Entry(index=1, term=1, kind=EntryKind.COMMAND, payload=c.encode(command))
    shown = [list(audit_events(site.change)), command, describe_entry(entry), site.request(ListRequest())]
    shown += [format_value(site.cluster.destinations), to_jsonable(site.cluster.destinations[ALICE])]
    assert all("a.test" in str(item) and SECRET not in str(item) for item in shown)
    assert snapshot.load(snapshot.dump(site.cluster)).destinations[ALICE][0].secret.values == {"topic": SECRET}
