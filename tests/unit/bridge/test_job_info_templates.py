"""Cached and templated job listings must be byte-identical to encoding each job directly."""

import random
import struct
import sys
import threading
from dataclasses import replace

import pytest
from immutables import Map

from flurm.bridge.context import Context
from flurm.bridge.info import job_export, job_templates
from flurm.bridge.info import response_cache as kept_forms
from flurm.bridge.info.command_lines import without_command_line
from flurm.bridge.info.job_filter import in_listing_order, is_hidden
from flurm.bridge.info.jobs import job_info
from flurm.bridge.info.response_cache import ListingFilter, ResponseCache
from flurm.config.records import Config
from flurm.core.records.burst_buffer import BufferStage, BurstBuffer
from flurm.core.records.cluster import Cluster
from flurm.core.records.copies import JobDirectory
from flurm.core.records.enums import JobFlag, JobState, Reason
from flurm.core.records.fault_tolerance import IdleGpus, JobRun, RunCause
from flurm.core.records.federation import JobFederationState
from flurm.core.records.gres import Grant
from flurm.core.records.jobs import (
    Allocation,
    ArrayTask,
    Dependency,
    Job,
    JobSpec,
    NodeShare,
    PriorityOffset,
    Script,
    SuspendState,
    UndeliveredSignal,
)
from flurm.core.records.resources import Resources
from flurm.core.records.storage import FullDisk
from flurm.core.records.tables import put_new_jobs
from flurm.core.records.work_directories import DirectoryOrigin
from flurm.rest import versions
from flurm.rest.request_context import RequestContext
from flurm.rest.tables.jobs import JOB
from flurm.slurm import name_service
from flurm.slurm.sanitize import sanitize_record
from protocol.auth.k12 import body_digest
from protocol.codec import pack, unpack
from protocol.constants import MessageType, ShowFlag
from protocol.messages import JobDescription, JobInfo, JobInfoRequest, ReturnCode, UserJobsRequest
from protocol.versions import NEWEST, Version
from tests.support.bridge import recorded_state, request_helpers
from tests.support.bridge.request_helpers import ALICE, BOB, NOW_S, ROOT, dispatch_request
from tests.thorough import THOROUGH

SEEDS = range(10 if THOROUGH else 1)
LOOKUP_USER_NAME = {ALICE: "alice"}.get
TIMES, SMALL_INTS, STRINGS = (
    (0, 1, NOW_S, NOW_S + 7),
    (0, 1, 9),
    (None, "", "a", "/b c", "ünï ☃ %b %%", "\udcff", "x" * 700),
)
ONE_CPU, TWO_CPUS = Resources(1, 100), Resources(2, 200)
SCRIPT_FIELD_VALUES = dict.fromkeys(Script.__struct_fields__, STRINGS) | {
    "name": STRINGS[1:], "size": SMALL_INTS, "argv": ((), ("s",), ("s", "1"), ("s", "2")),
    "origin": (None, DirectoryOrigin("n1")),
}  # fmt: skip
JOB_FIELD_VALUES = {
    "spec": [recorded_state.SPEC.with_(**{k: v for k, v in each.items() if k in JobSpec.__struct_fields__})
             for each in (*recorded_state.JOB_OPTIONS.values(), {"user_id": BOB}, {"begin_s": NOW_S},
                          {"tres_per_node": "gres:gpu:1"})],
    "state": list(JobState),
    "flags": list(JobFlag),
    "reason": list(Reason),
    "reason_text": (None, "QOSGrpCpuLimit", "why not"),
    "priority": (0, 1, 4_000_000_000),
    "hold": (None, "user", "admin"),
    "array": (None, *recorded_state.ARRAYS.values(), ArrayTask(5, 0), ArrayTask(5, 1), ArrayTask(6, 1),
              ArrayTask(6, 2, 0, 3),
              ArrayTask(6, 2, 0, 3, unthrottled_s=NOW_S + 3)),
    "dependencies": ((), *recorded_state.DEPENDENCIES.values(), (Dependency("after", 3, state="fulfilled"),)),
    "partition": ("debug", "long", "gone"),
    "time_limit_min": (None, 5, 0xFFFFFFFF),
    "scheduled_by": (None, "Main", "Backfill"),
    "allocation": (
        None,
        *(Allocation((NodeShare(node, cores, held),)) for node in (0, 1) for cores in (1, 2) for held in (ONE_CPU,
            TWO_CPUS)),
        *(Allocation((NodeShare(0, 3, ONE_CPU), NodeShare(2, 1, TWO_CPUS)), whole_nodes=whole) for whole in (False,
            True)),
        *(Allocation((NodeShare(1, 1, ONE_CPU, (Grant("gpu", card, "a100"),)),)) for card in (0, 1)),
    ),
    "node_names": ((), ("n1",), ("n2",), ("n1", "n3"), ("n3", "n1")),
    "launch": (None, "wanted"),
    "exit_status": (0, 9, 256),
    "suspension": (SuspendState(), SuspendState(NOW_S, 3), SuspendState(NOW_S, 4, is_manual=True)),
    "het_components": ((),),
    "buffer": (None, BurstBuffer(), BurstBuffer(BufferStage.RUNNING), BurstBuffer(failures=((NOW_S, "no luck"),))),
    "federation": (None, JobFederationState(1), JobFederationState(3, active=1), JobFederationState(3, active=2)),
    "ending_steps": ((),),
    "lost_nodes": ((), ("n1",)),
    "directories": ((), (JobDirectory(0, 0, "n1"),)),
    "output_start": (None, (4, 0)),
    "is_paused": (False, True),
    "exited_s": (0, 7),
    "port_offset": (0, 1),
    "full_disk": (None, FullDisk("n1", "/home")),
    "idle_gpus": (None, IdleGpus(1, 2, 1, 1, 0, 3)),
    "pending_signals": ((), (UndeliveredSignal("n1", 10),)),
    "retries_used": (0, 1),
    "unconfirmed_cause": (None, RunCause.EXIT),
    "runs": ((), (JobRun(0, RunCause.EXIT, 1, 2, ("n1",)),)),
    **dict.fromkeys(("submit_s", "eligible_s", "start_s", "end_s", "last_evaluated_s", "kill_requested_s"), TIMES),
    **dict.fromkeys(("warned_s", "queued_s", "run_queued_s", "accrue_s", "preempted_s", "end_reported_s"), TIMES),
    **dict.fromkeys(("planned_nodes", "completing", "derived_exit_status", "restarts", "launch_failures"), SMALL_INTS),
    "prolog_nodes": SMALL_INTS,
    "prolog_accepted": SMALL_INTS,
    **dict.fromkeys(("prolog_run", "epilog_run", "mails_sent", "revision"), SMALL_INTS),
    **dict.fromkeys(("requeue_held", "has_fixed_priority", "is_magnetic", "awaits_preemption", "got_preferred"),
                    (False, True)),
    "pinged_by": ("", "ctl1@ctl1"),
    "priorities": ((), (PriorityOffset("long", None, 1),)),
}  # fmt: skip


def mutate_job(job: Job, rng: random.Random, name: str | None = None) -> Job:
    """Return the job with one field set to a random value.

    Nearly identical jobs are the most likely to share a template by mistake.
    """
    name = name or rng.choice((*JOB_FIELD_VALUES, *SCRIPT_FIELD_VALUES))
    if name in SCRIPT_FIELD_VALUES:
        return job.with_(script=job.script.with_(**{name: rng.choice(SCRIPT_FIELD_VALUES[name])}))
    return job.with_(**{name: rng.choice(JOB_FIELD_VALUES[name])})


def random_jobs(rng: random.Random, families: int) -> list[Job]:
    """Return `families` random jobs, each accompanied by one variant per field."""
    jobs = []
    for family in range(families):
        job = Job(0, recorded_state.SPEC, recorded_state.SCRIPT, partition="debug")
        if family % 2:
            job = job.with_(state=JobState.RUNNING, allocation=rng.choice(JOB_FIELD_VALUES["allocation"][1:]))
            job = job.with_(node_names=("n1",), start_s=NOW_S, priority=7)
        for _ in range(rng.choice((0, 5, 40))):
            job = mutate_job(job, rng)
        for name in (*JOB_FIELD_VALUES, *SCRIPT_FIELD_VALUES):
            jobs += job, mutate_job(job, rng, name)
    jobs = [job.with_(id=job_id) for job_id, job in enumerate(jobs, 10)]
    return [job.with_(het_components=(10, 11, 12)) if job.id <= 12 else job for job in jobs]


def random_cluster(rng: random.Random) -> Cluster:
    cluster = request_helpers.make_recorded_cluster()
    preempt_type = rng.choice(("none", "partition_prio"))
    preempting = cluster.scheduling.preemption.with_(by=preempt_type, modes=("requeue",), exempt_s=rng.choice((0, 60)))
    long = cluster.partitions["long"].with_(**rng.choice(({"hidden": True}, {"allow_groups": "staff"})))
    return cluster.with_(
        scheduling=cluster.scheduling.with_(preemption=preempting), partitions=cluster.partitions.set("long", long)
    )


def encode_directly(cluster, jobs, version, flags, names=LOOKUP_USER_NAME):
    return [pack(job_info(cluster, job, version, flags, names), version) for job in jobs]


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("api_version", [versions.OLDEST, versions.NEWEST])
def test_exported_rest_listing_matches_direct_conversion(api_version, seed, monkeypatch):
    monkeypatch.setattr(job_export, "BATCH_SIZE", 2)  # Separates the components of a heterogeneous job.
    rng, version, flags = random.Random(seed), versions.slurm_release(api_version), int(ShowFlag.DETAIL)
    for name, values in SCRIPT_FIELD_VALUES.items():  # The replicated state holds only valid Unicode.
        monkeypatch.setitem(SCRIPT_FIELD_VALUES, name, [value for value in values if value != "\udcff"])
    jobs = random_jobs(rng, 4)
    context = Context(put_new_jobs(random_cluster(rng), jobs), version, ROOT, ROOT, NOW_S)
    exported = list(job_export.read_export(bytes(job_export.export_jobs(context, jobs, flags)), version).jobs)
    records = encode_directly(context.cluster, jobs, version, flags, context.names.user)
    assert exported == [unpack(JobInfo, record, version) for record in records]
    request = RequestContext(api_version, None)
    for info, data in zip(exported, list(map(JOB.listing_writer(request), exported)), strict=True):
        assert repr(data) == repr(JOB.write(info, request))


@pytest.mark.parametrize("table", ["join_tokens", "revoked_logins", "triggers", "usage", "qos_usage"])
def test_export_omits_unrelated_tables(table):
    cluster = request_helpers.make_recorded_cluster()
    cluster = cluster.with_(**{table: getattr(cluster, table).set(1, "unrelated")})
    assert b"unrelated" not in bytes(job_export.export_jobs(Context(cluster, max(Version), ROOT, ROOT, NOW_S), [], 0))


def test_every_field_of_a_job_is_varied():
    assert {*JOB_FIELD_VALUES, "id", "script"} == set(Job.__struct_fields__)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("version", Version, ids=lambda version: version.name)
@pytest.mark.parametrize("min_repeats", [1, 10_000])
def test_template_encoding_matches_direct_encoding(version, seed, min_repeats, monkeypatch):
    monkeypatch.setattr(job_templates, "MIN_REPEATS", min_repeats)
    rng = random.Random(f"{version} {seed}")
    monkeypatch.setattr(
        job_templates.JobEncoder, "_encode_directly", None
    )  # Disable the fallback, which would hide failures.
    for flags in (0, int(ShowFlag.DETAIL)):
        jobs = random_jobs(rng, 4)
        cluster = put_new_jobs(random_cluster(rng), jobs)
        encoded = job_templates.JobEncoder(version, flags).encode(cluster, LOOKUP_USER_NAME, jobs)
        for job, actual, expected in zip(jobs, encoded, encode_directly(cluster, jobs, version, flags), strict=True):
            assert actual == expected, job


@pytest.mark.parametrize("version", [Version.V22_05, NEWEST])
def test_unencodable_job_is_flagged_and_others_are_listed(version):
    bad_job, good_job = (
        Job(1, recorded_state.SPEC, Script(name="odd"), priority=1 << 40),
        Job(2, recorded_state.SPEC, priority=5),
    )
    first, second = job_templates.JobEncoder(version, 0).encode(
        request_helpers.make_recorded_cluster(), LOOKUP_USER_NAME, [bad_job, good_job]
    )
    info = unpack(JobInfo, first, version)
    assert (info.name, info.user_id) == ("odd", recorded_state.SPEC.user_id)
    assert "cannot be shown" in info.system_comment and "priority" in info.system_comment
    assert [second] == encode_directly(request_helpers.make_recorded_cluster(), [good_job], version, 0)


def expected_listing(context: Context, flags: int, user_id: int | None) -> bytes:
    """Return the count and directly encoded records of the jobs visible to the requesting user."""
    cluster, is_root = context.cluster, context.uid == ROOT
    flags |= ShowFlag.ALL if is_root else 0
    closed = frozenset(
        partition.name for partition in cluster.partitions.values() if partition.allow_groups and context.uid == BOB
    )
    jobs = [
        job if is_root or job.spec.user_id == context.uid else without_command_line(job)
        for job in map(cluster.jobs.__getitem__, in_listing_order(cluster))
        if user_id in (None, job.spec.user_id)
        and (is_root or not context.config.private_data or job.spec.user_id == context.uid)
        and not is_hidden(cluster, job, flags, closed)
    ]
    return struct.pack(">I", len(jobs)) + b"".join(
        encode_directly(cluster, jobs, context.version, flags, context.names.user)
    )


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("version", Version, ids=lambda version: version.name)
def test_cached_listing_matches_direct_encoding_as_jobs_change(version, seed, monkeypatch):
    monkeypatch.setattr(name_service, "groups_of", lambda uid: frozenset(["staff"] if uid == ALICE else []))
    rng, cache = random.Random(f"{version} {seed}"), ResponseCache()
    empty, arrivals = random_cluster(rng), rng.sample(random_jobs(rng, 4)[3:], 60)
    arrivals[::3] = [job.with_(spec=job.spec.with_(user_id=BOB)) for job in arrivals[::3]]
    arrivals[::4] = [job.with_(spec=job.spec.with_(partitions=("long",)), partition="long") for job in arrivals[::4]]
    jobs, config = arrivals[:20], Config(private_data=("jobs",) if (version >> 8) + seed & 1 else ())
    for job in arrivals[20:]:
        if rng.random() < 0.7:
            jobs = [existing if rng.random() < 0.9 else mutate_job(existing, rng) for existing in jobs[1:]] + [job]
        if rng.random() < 0.05:
            empty = random_cluster(rng)
        context = Context(
            put_new_jobs(empty, jobs), version, rng.choice((ROOT, ALICE, BOB)), 0, NOW_S, config, response_cache=cache
        )
        flags, user_id = rng.choice((0, 0, 3)), rng.choice((None, None, BOB))
        if user_id is None:
            _, body = dispatch_request(MessageType.REQUEST_JOB_INFO, JobInfoRequest(show_flags=flags), context)
        else:
            _, body = dispatch_request(MessageType.REQUEST_JOB_USER_INFO, UserJobsRequest(user_id, flags), context)
        assert body[:4] + body[20:] == expected_listing(context, flags, user_id)


@pytest.fixture
def encoded_job_ids(monkeypatch):
    """Return a list that collects the ID of every job that is encoded."""
    ids, original = [], job_templates.JobEncoder.encode

    def record_and_encode(self, cluster, names, jobs):
        ids.extend(job.id for job in jobs)
        return original(self, cluster, names, jobs)

    monkeypatch.setattr(job_templates.JobEncoder, "encode", record_and_encode)
    return ids


def make_cluster_with_jobs(count: int) -> Cluster:
    return put_new_jobs(
        request_helpers.make_recorded_cluster(),
        (Job(job_id, recorded_state.SPEC, partition="debug") for job_id in range(1, count + 1)),
    )


def test_only_changed_jobs_are_encoded_again(encoded_job_ids):
    cluster, cache = make_cluster_with_jobs(600), ResponseCache()
    cache.encode_all_jobs(cluster, NEWEST, 0, 5, 0, LOOKUP_USER_NAME)
    encoded_job_ids.clear()
    cluster = cluster.with_(jobs=cluster.jobs.set(300, cluster.jobs[300].with_(reason_text="longer")).delete(7))
    body = cache.encode_all_jobs(cluster, NEWEST, 0, 5, 0, LOOKUP_USER_NAME)
    assert (encoded_job_ids, cache.size) == ([300], 599)
    assert body[20:] == b"".join(
        encode_directly(cluster, [cluster.jobs[job_id] for job_id in sorted(cluster.jobs)], NEWEST, 0)
    )


def test_concurrent_request_waits_for_same_listing_and_blocks_no_other(encoded_job_ids, monkeypatch):
    cluster, cache, bodies, original = make_cluster_with_jobs(5), ResponseCache(), [], job_templates.JobEncoder.encode

    def list_all():
        bodies.append(cache.encode_all_jobs(cluster, NEWEST, 0, 5, 0, LOOKUP_USER_NAME))

    def encode_with_concurrent_requests(*args):
        if second.ident is None:
            second.start()
            second.join(0.05)
            cache.encode_all_jobs(cluster, NEWEST, 0, 5, 0, LOOKUP_USER_NAME, ListingFilter(user_id=12345))
        return original(*args)

    second = threading.Thread(target=list_all)
    monkeypatch.setattr(job_templates.JobEncoder, "encode", encode_with_concurrent_requests)
    list_all()
    second.join()
    assert (len(encoded_job_ids), bodies[0]) == (5, bodies[1])


def test_cache_size_is_bounded_for_many_views():
    cluster, cache = make_cluster_with_jobs(5), ResponseCache()
    for number in range(20):
        cache.encode_all_jobs(
            cluster, NEWEST, 0, 5, 0, LOOKUP_USER_NAME, ListingFilter(denied_partitions=frozenset([str(number)]))
        )
    assert cache.size == 5 * kept_forms.MAX_RECORDS_PER_JOB


def test_sweep_evicts_unused_listings_and_purged_jobs():
    cluster, cache = make_cluster_with_jobs(5), ResponseCache()
    cache.encode_all_jobs(cluster, NEWEST, 0, 5, 0, LOOKUP_USER_NAME)
    for _ in range(kept_forms.MAX_IDLE_SWEEPS):
        cache.sweep(cluster)
    assert cache.size == 5
    cache.sweep(cluster)
    assert cache.size == 0
    cache.encode_all_jobs(cluster, NEWEST, 0, 5, 0, LOOKUP_USER_NAME)
    cache.sweep(cluster.with_(jobs=Map()))
    assert cache.size == 0


def test_sweep_releases_last_signed_listing():
    body = bytes(1 << 20)
    before = sys.getrefcount(body)
    body_digest(MessageType.RESPONSE_JOB_INFO, body)
    ResponseCache().sweep(request_helpers.make_recorded_cluster())
    assert sys.getrefcount(body) == before


def test_change_dated_before_listing_but_committed_after_is_reported():
    before = request_helpers.make_request_context(ROOT, state=make_cluster_with_jobs(1).with_(jobs_changed_s=NOW_S - 1))
    dispatch_request(MessageType.REQUEST_JOB_INFO, JobInfoRequest(), before)
    after = replace(before, cluster=make_cluster_with_jobs(2).with_(jobs_changed_s=NOW_S - 1), now_s=NOW_S + 5)
    _, body = dispatch_request(MessageType.REQUEST_JOB_INFO, JobInfoRequest(last_update=NOW_S), after)
    count, last_update_s = struct.unpack_from(">Iq", body)
    assert count == 2
    assert dispatch_request(MessageType.REQUEST_JOB_INFO, JobInfoRequest(last_update=last_update_s), after)[
        1
    ] == ReturnCode(1900)


def test_non_utf8_name_and_work_dir_are_listed_unchanged():
    sanitize_record(record := JobDescription(name="caf\udce9", work_dir="/gr\udcfcn"))
    job = Job(1, recorded_state.SPEC, Script(name=record.name, work_dir=record.work_dir))
    (encoded,) = job_templates.JobEncoder(NEWEST, 0).encode(
        request_helpers.make_recorded_cluster(), LOOKUP_USER_NAME, [job]
    )
    assert b"caf\xe9\0" in encoded and b"/gr\xfcn\0" in encoded
