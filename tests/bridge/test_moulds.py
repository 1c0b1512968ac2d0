"""Listings are the very bytes of the plain way, on which each job's record is made and packed by itself."""

from __future__ import annotations

import random
import struct
import sys
import threading
from dataclasses import replace

import pytest
from immutables import Map

from flurm.bridge import users
from flurm.bridge.context import Context
from flurm.bridge.readable import make_readable
from flurm.bridge.shown import kept as kept_forms
from flurm.bridge.shown import moulds
from flurm.bridge.shown.jobs import job_info
from flurm.bridge.shown.kept import KeptForms, View
from flurm.bridge.shown.which_jobs import in_listing_order, is_hidden
from flurm.config.records import Config
from flurm.core.records.buffers import Buffer, Stage
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.gres import Grant
from flurm.core.records.jobs import (
    Allocation,
    ArrayTask,
    Dependency,
    Job,
    JobSpec,
    NodeShare,
    OwedSignal,
    Pause,
    Script,
)
from flurm.core.records.resources import Resources
from flurm.core.records.tables import put_all
from flurm.core.records.ties import Tie
from protocol.auth.k12 import body_digest
from protocol.codec import pack, unpack
from protocol.constants import MessageType, ShowFlag
from protocol.messages import JobDescription, JobInfo, JobInfoRequest, ReturnCode, UserJobsRequest
from protocol.versions import NEWEST, Version
from tests.bridge import sent, twin
from tests.bridge.sent import ALICE, BOB, NOW_S, ROOT, ask
from tests.thorough import THOROUGH

SEEDS = range(10 if THOROUGH else 1)
NAMES = {ALICE: "alice"}.get
TIMES, SMALL, TEXTS = (0, 1, NOW_S, NOW_S + 7), (0, 1, 9), (None, "", "a", "/b c", "ünï ☃ %b %%", "\udcff", "x" * 700)
ONE, TWO = Resources(1, 100), Resources(2, 200)
OF_A_SCRIPT = dict.fromkeys(Script.__struct_fields__, TEXTS) | {
    "name": TEXTS[1:], "size": SMALL, "argv": ((), ("s",), ("s", "1"), ("s", "2")),
}  # fmt: skip
OF_A_JOB = {
    "spec": [twin.SPEC.with_(**{k: v for k, v in each.items() if k in JobSpec.__struct_fields__})
             for each in (*twin.ASKED.values(), {"user_id": BOB}, {"begin_s": NOW_S}, {"tres_per_node": "gres:gpu:1"})],
    "state": list(JobState),
    "flags": list(JobFlag),
    "reason": list(Reason),
    "reason_text": (None, "QOSGrpCpuLimit", "why not"),
    "priority": (0, 1, 4_000_000_000),
    "hold": (None, "user", "admin"),
    "array": (None, *twin.ARRAYS.values(), ArrayTask(5, 0), ArrayTask(5, 1), ArrayTask(6, 1), ArrayTask(6, 2, 0, 3),
              ArrayTask(6, 2, 0, 3, turn_s=NOW_S + 3)),
    "dependencies": ((), *twin.DEPENDENCIES.values(), (Dependency("after", 3, state="fulfilled"),)),
    "partition": ("debug", "long", "gone"),
    "time_limit_min": (None, 5, 0xFFFFFFFF),
    "scheduled_by": (None, "Main", "Backfill"),
    "allocation": (
        None,
        *(Allocation((NodeShare(node, cores, held),)) for node in (0, 1) for cores in (1, 2) for held in (ONE, TWO)),
        *(Allocation((NodeShare(0, 3, ONE), NodeShare(2, 1, TWO)), whole_nodes=whole) for whole in (False, True)),
        *(Allocation((NodeShare(1, 1, ONE, (Grant("gpu", card, "a100"),)),)) for card in (0, 1)),
    ),
    "node_names": ((), ("n1",), ("n2",), ("n1", "n3"), ("n3", "n1")),
    "launch": (None, "wanted"),
    "exit_status": (0, 9, 256),
    "pause": (Pause(), Pause(NOW_S, 3), Pause(NOW_S, 4, by_hand=True)),
    "parts": ((),),
    "buffer": (None, Buffer(), Buffer(Stage.RUNNING), Buffer(failures=((NOW_S, "no luck"),))),
    "tie": (None, Tie(1), Tie(3, active=1), Tie(3, active=2)),
    "ending_steps": ((),),
    "owed_signals": ((), (OwedSignal("n1", 10),)),
    **dict.fromkeys(("submit_s", "eligible_s", "start_s", "end_s", "last_evaluated_s", "kill_requested_s"), TIMES),
    **dict.fromkeys(("warned_s", "queued_s", "run_queued_s", "ageless_s", "preempted_s"), TIMES),
    **dict.fromkeys(("planned_nodes", "completing", "derived_exit_status", "restarts", "launch_failures"), SMALL),
    "preparing": SMALL,
    "prolog_taken": SMALL,
    **dict.fromkeys(("prolog_run", "epilog_run", "mails_sent", "revision"), SMALL),
    **dict.fromkeys(("requeue_held", "has_fixed_priority", "is_drawn", "is_heir", "got_preferred"), (False, True)),
    "heard_by": ("", "ctl1@ctl1"),
}  # fmt: skip


def changed(job: Job, chance: random.Random, name: str | None = None) -> Job:
    """With another value in one field: jobs that are nearly alike are those that could be taken for each other."""
    name = name or chance.choice((*OF_A_JOB, *OF_A_SCRIPT))
    if name in OF_A_SCRIPT:
        return job.with_(script=job.script.with_(**{name: chance.choice(OF_A_SCRIPT[name])}))
    return job.with_(**{name: chance.choice(OF_A_JOB[name])})


def any_jobs(chance: random.Random, families: int) -> list[Job]:
    """In each family one of any kind, and beside it one for each field that differs in it."""
    jobs = []
    for family in range(families):
        job = Job(0, twin.SPEC, twin.SCRIPT, partition="debug")
        if family % 2:
            job = job.with_(state=JobState.RUNNING, allocation=chance.choice(OF_A_JOB["allocation"][1:]))
            job = job.with_(node_names=("n1",), start_s=NOW_S, priority=7)
        for _ in range(chance.choice((0, 5, 40))):
            job = changed(job, chance)
        for name in (*OF_A_JOB, *OF_A_SCRIPT):
            jobs += job, changed(job, chance, name)
    jobs = [job.with_(id=number) for number, job in enumerate(jobs, 10)]
    return [job.with_(parts=(10, 11, 12)) if job.id <= 12 else job for job in jobs]


def any_cluster(chance: random.Random) -> Cluster:
    cluster = sent.cluster()
    by = chance.choice(("none", "partition_prio"))
    preempting = cluster.scheduling.preempting.with_(by=by, modes=("requeue",), exempt_s=chance.choice((0, 60)))
    long = cluster.partitions["long"].with_(**chance.choice(({"hidden": True}, {"allow_groups": "staff"})))
    return cluster.with_(
        scheduling=cluster.scheduling.with_(preempting=preempting), partitions=cluster.partitions.set("long", long)
    )


def plain(cluster, jobs, version, flags, names=NAMES):
    return [pack(job_info(cluster, job, version, flags, names), version) for job in jobs]


def test_every_field_of_a_job_is_varied():
    assert {*OF_A_JOB, "id", "script"} == set(Job.__struct_fields__)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("version", Version, ids=lambda version: version.name)
def test_what_is_cast_is_what_the_plain_way_packs(version, seed, monkeypatch):
    chance = random.Random(f"{version} {seed}")
    monkeypatch.setattr(moulds.Moulds, "_plainly", None)  # whatever fails would be packed the plain way
    for flags in (0, int(ShowFlag.DETAIL)):
        jobs = any_jobs(chance, 4)
        cluster = put_all(any_cluster(chance), jobs)
        cast = moulds.Moulds(version, flags).forms(cluster, NAMES, jobs)
        for job, ours, wanted in zip(jobs, cast, plain(cluster, jobs, version, flags), strict=True):
            assert ours == wanted, job


@pytest.mark.parametrize("version", [Version.V22_05, NEWEST])
def test_a_job_with_a_value_that_does_not_fit_says_so_and_the_others_are_listed(version):
    odd, usual = Job(1, twin.SPEC, Script(name="odd"), priority=1 << 40), Job(2, twin.SPEC, priority=5)
    first, second = moulds.Moulds(version, 0).forms(sent.cluster(), NAMES, [odd, usual])
    shown = unpack(JobInfo, first, version)
    assert (shown.name, shown.user_id) == ("odd", twin.SPEC.user_id)
    assert "cannot be shown" in shown.system_comment and "priority" in shown.system_comment
    assert [second] == plain(sent.cluster(), [usual], version, 0)


def listed_plainly(context: Context, flags: int, user_id: int | None) -> bytes:
    """The records that whoever asks is to get."""
    cluster, is_root = context.cluster, context.uid == ROOT
    flags |= ShowFlag.ALL if is_root else 0
    closed = frozenset(each.name for each in cluster.partitions.values() if each.allow_groups and context.uid == BOB)
    jobs = [
        job
        for job in map(cluster.jobs.__getitem__, in_listing_order(cluster))
        if user_id in (None, job.spec.user_id)
        and (is_root or not context.config.private_data or job.spec.user_id == context.uid)
        and not is_hidden(cluster, job, flags, closed)
    ]
    return struct.pack(">I", len(jobs)) + b"".join(plain(cluster, jobs, context.version, flags, context.names.user))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("version", Version, ids=lambda version: version.name)
def test_everybody_is_listed_what_the_plain_way_would_while_jobs_come_change_and_go(version, seed, monkeypatch):
    monkeypatch.setattr(users, "groups_of", lambda uid: frozenset(["staff"] if uid == ALICE else []))
    chance, kept = random.Random(f"{version} {seed}"), KeptForms()
    empty, to_come = any_cluster(chance), chance.sample(any_jobs(chance, 4)[3:], 60)
    to_come[::3] = [job.with_(spec=job.spec.with_(user_id=BOB)) for job in to_come[::3]]
    to_come[::4] = [job.with_(spec=job.spec.with_(partitions=("long",)), partition="long") for job in to_come[::4]]
    jobs, config = to_come[:20], Config(private_data=("jobs",) if (version >> 8) + seed & 1 else ())
    for job in to_come[20:]:
        if chance.random() < 0.7:
            jobs = [each if chance.random() < 0.9 else changed(each, chance) for each in jobs[1:]] + [job]
        if chance.random() < 0.05:
            empty = any_cluster(chance)
        context = Context(put_all(empty, jobs), version, chance.choice((ROOT, ALICE, BOB)), 0, NOW_S, config, kept=kept)
        flags, user_id = chance.choice((0, 0, 3)), chance.choice((None, None, BOB))
        if user_id is None:
            _, body = ask(MessageType.REQUEST_JOB_INFO, JobInfoRequest(show_flags=flags), context)
        else:
            _, body = ask(MessageType.REQUEST_JOB_USER_INFO, UserJobsRequest(user_id, flags), context)
        assert body[:4] + body[20:] == listed_plainly(context, flags, user_id)


@pytest.fixture
def packed(monkeypatch):
    """The ids of the jobs that have been packed."""
    ids, forms = [], moulds.Moulds.forms

    def noted(self, cluster, names, jobs):
        ids.extend(job.id for job in jobs)
        return forms(self, cluster, names, jobs)

    monkeypatch.setattr(moulds.Moulds, "forms", noted)
    return ids


def with_jobs(count: int) -> Cluster:
    return put_all(sent.cluster(), (Job(number, twin.SPEC, partition="debug") for number in range(1, count + 1)))


def test_only_jobs_that_have_changed_are_packed_again(packed):
    cluster, kept = with_jobs(600), KeptForms()
    kept.all_jobs(cluster, NEWEST, 0, 5, 0, NAMES)
    packed.clear()
    cluster = cluster.with_(jobs=cluster.jobs.set(300, cluster.jobs[300].with_(reason_text="longer")).delete(7))
    body = kept.all_jobs(cluster, NEWEST, 0, 5, 0, NAMES)
    assert (packed, kept.size) == ([300], 599)
    assert body[20:] == b"".join(plain(cluster, [cluster.jobs[each] for each in sorted(cluster.jobs)], NEWEST, 0))


def test_who_asks_for_a_listing_that_is_being_made_waits_for_it_and_holds_up_no_other(packed, monkeypatch):
    cluster, kept, bodies, forms = with_jobs(5), KeptForms(), [], moulds.Moulds.forms

    def list_all():
        bodies.append(kept.all_jobs(cluster, NEWEST, 0, 5, 0, NAMES))

    def interrupted(*given):
        if second.ident is None:
            second.start()
            second.join(0.05)
            kept.all_jobs(cluster, NEWEST, 0, 5, 0, NAMES, View(user_id=12345))
        return forms(*given)

    second = threading.Thread(target=list_all)
    monkeypatch.setattr(moulds.Moulds, "forms", interrupted)
    list_all()
    second.join()
    assert (len(packed), bodies[0]) == (5, bodies[1])


def test_listings_of_many_views_take_no_more_than_those_of_a_few():
    cluster, kept = with_jobs(5), KeptForms()
    for number in range(20):
        kept.all_jobs(cluster, NEWEST, 0, 5, 0, NAMES, View(closed=frozenset([str(number)])))
    assert kept.size == 5 * kept_forms.MOST_FORMS


def test_a_listing_is_forgotten_when_nobody_asks_or_its_jobs_are_gone():
    cluster, kept = with_jobs(5), KeptForms()
    kept.all_jobs(cluster, NEWEST, 0, 5, 0, NAMES)
    for _ in range(kept_forms.UNUSED_SWEEPS):
        kept.sweep(cluster)
    assert kept.size == 5
    kept.sweep(cluster)
    assert kept.size == 0
    kept.all_jobs(cluster, NEWEST, 0, 5, 0, NAMES)
    kept.sweep(cluster.with_(jobs=Map()))
    assert kept.size == 0


def test_the_last_large_listing_that_was_signed_is_let_go_by_the_next_sweep():
    body = bytes(1 << 20)
    before = sys.getrefcount(body)
    body_digest(MessageType.RESPONSE_JOB_INFO, body)
    KeptForms().sweep(sent.cluster())
    assert sys.getrefcount(body) == before


def test_a_client_hears_of_a_change_that_was_asked_for_before_its_listing_and_committed_after_it():
    before = sent.context(ROOT, state=with_jobs(1).with_(jobs_changed_s=NOW_S - 1))
    ask(MessageType.REQUEST_JOB_INFO, JobInfoRequest(), before)
    after = replace(before, cluster=with_jobs(2).with_(jobs_changed_s=NOW_S - 1), now_s=NOW_S + 5)
    _, body = ask(MessageType.REQUEST_JOB_INFO, JobInfoRequest(last_update=NOW_S), after)
    count, told_s = struct.unpack_from(">Iq", body)
    assert count == 2
    assert ask(MessageType.REQUEST_JOB_INFO, JobInfoRequest(last_update=told_s), after)[1] == ReturnCode(1900)


def test_a_name_and_a_folder_that_are_no_utf8_are_listed_as_they_came():
    make_readable(record := JobDescription(name="caf\udce9", work_dir="/gr\udcfcn"))
    job = Job(1, twin.SPEC, Script(name=record.name, work_dir=record.work_dir))
    (form,) = moulds.Moulds(NEWEST, 0).forms(sent.cluster(), NAMES, [job])
    assert b"caf\xe9\0" in form and b"/gr\xfcn\0" in form
