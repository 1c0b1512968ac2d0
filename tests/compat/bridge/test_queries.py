"""Responses to queries must match those of a real slurmctld to the same requests."""

import threading
from copy import deepcopy

import pytest
from immutables import Map

from flurm.bridge.context import Context
from flurm.bridge.info.response_cache import MAX_RECORDS_PER_JOB, ResponseCache
from flurm.bridge.info.stats import Counters
from flurm.bridge.requests import TABLE, ServedBy
from flurm.config.records import Config, PartitionConfig
from flurm.core import snapshot
from flurm.core.records.enums import Reason
from flurm.core.records.jobs import Job
from protocol.codec import body_class, decode_body, encode_body
from protocol.constants import MESSAGE_BOUNDS, NO_VAL, MessageType
from protocol.messages import JobIdRequest, JobInfoRequest, ReturnCode, StatsRequest, StepInfoRequest
from protocol.versions import Version
from tests.support.bridge import recorded, recorded_state
from tests.support.bridge.record_queries import EXTRA_QUERIES, LISTING_QUERIES
from tests.support.bridge.request_helpers import dispatch_request

CASES = [(release, version) for release in recorded.RELEASES for version in recorded.VERSIONS[release]]
CONFIG = Config(partitions=tuple(PartitionConfig(name=name) for name in ("debug", "long", "down", "drained")))
SCRIPT = b"#!/bin/sh\n# This script was created by sbatch --wrap.\n\nsleep 300\n"
TESTED_SEPARATELY = {"node", "stats", "build", "single", "user", "some_jobs"}
"""Queries that other tests compare record by record, or whose values vary from run to run."""
COMPARED_QUERIES = [name for name in EXTRA_QUERIES if name not in TESTED_SEPARATELY and not name.endswith("_array")] + [
    "steps"
]


class FakeNames:
    """User and group name lookup for the recorded cluster."""

    def user(self, uid):
        return {1001: "alice", 1002: "bob"}.get(uid)

    def group(self, gid):
        return {1001: "alice", 1002: "bob"}.get(gid)


def make_query_context(release="22.05", version=0x2600, moment="pending", uid=0, **context_args):
    reference = recorded.load_reply(release, moment, "jobs2", version)
    return Context(
        recorded_state.build_cluster(release, moment, version),
        version,
        uid,
        uid,
        reference.record.last_update,
        CONFIG,
        FakeNames(),
        read_blob={"d": SCRIPT}.__getitem__,
        **context_args,
    )


def encode_reply(reply, version):
    msg_type, body = reply
    return body if isinstance(body, bytes) else encode_body(msg_type, body, version)


RECORDED_CASES = [
    (release, version, name)
    for release, version in CASES
    for name in COMPARED_QUERIES
    if name in recorded.list_queries(release, "pending", version)
]


@pytest.mark.parametrize(("release", "version", "name"), RECORDED_CASES)
def test_response_matches_slurmctld(release, version, name):
    reference = recorded.load_reply(release, "pending", name, version)
    msg_type, request = (LISTING_QUERIES | EXTRA_QUERIES)[name]
    ctx = make_query_context(release, version, started_s=getattr(reference.record, "control_time", 0))
    reply = dispatch_request(msg_type, request, ctx)
    assert reply[0] == reference.msg_type
    record = decode_body(reply[0], encode_reply(reply, version), version)
    expected = deepcopy(reference.record)
    for step in (expected,) if name == "layout" else getattr(expected, "job_steps", ()):
        step.start_protocol_ver = min(step.start_protocol_ver, version)  # sstat fails on a version newer than its own.
    diff = _diff_steps(record, expected) if "steps" in name else recorded.diff_fields(record, expected, *_TIME_FIELDS)
    assert not diff


_TIME_FIELDS = ("last_update", "last_backfill")


def _diff_steps(actual, expected):
    """Return the differences between two step listings, ignoring `run_time`, which depends on the clock."""
    if isinstance(expected, ReturnCode):
        return recorded.diff_fields(actual, expected)
    pairs = zip(actual.job_steps, expected.job_steps, strict=True)
    return [diff for a, b in pairs if (diff := recorded.diff_fields(a, b, "run_time"))]


@pytest.mark.parametrize(("release", "version"), CASES)
@pytest.mark.parametrize("name", ["single", "single_array", "user", "user_without", "some_jobs", "jobs0", "jobs2"])
def test_job_selection_and_order_match_slurmctld(release, version, name):
    reference = recorded.load_reply(release, "pending", name, version).record
    msg_type, request = (LISTING_QUERIES | EXTRA_QUERIES)[name]
    reply = dispatch_request(msg_type, request, make_query_context(release, version))
    actual = decode_body(reply[0], encode_reply(reply, version), version)
    assert [job.job_id for job in actual.jobs] == [job.job_id for job in reference.jobs]
    assert actual.record_count == reference.record_count


@pytest.mark.parametrize(("release", "version"), CASES)
def test_another_user_reads_allocations_but_no_scripts(release, version):
    for name in ("script", "allocation", "end", "crontab"):
        reference = recorded.load_reply(release, "bob", name, version)
        msg_type, request = EXTRA_QUERIES[name]
        reply = dispatch_request(msg_type, request, make_query_context(release, version, uid=1002))
        assert (reply[0], encode_reply(reply, version)) == (reference.msg_type, reference.body)


@pytest.mark.parametrize("version", Version)
def test_every_query_has_encodable_response_in_every_version(version):
    ctx = make_query_context()
    ctx = Context(ctx.cluster, version, 0, 0, ctx.now_s, CONFIG, FakeNames())
    for msg_type, request in TABLE.items():
        first, last = MESSAGE_BOUNDS.get(msg_type, (0, 0xFFFF))
        if request.served_by in (ServedBy.UP_TO_DATE, ServedBy.CONFIRMED_LEADER) and first <= version <= last:
            cls = body_class(msg_type)
            reply = dispatch_request(msg_type, cls() if cls else None, ctx)
            assert encode_reply(reply, version) is not None


def test_non_utf8_script_is_returned_unchanged():
    ctx = make_query_context()
    ctx = Context(ctx.cluster, 0x2600, 0, 0, 0, read_blob=lambda digest: b"#!/bin/sh\n\xff\xfe\n")
    reply = dispatch_request(MessageType.REQUEST_BATCH_SCRIPT, JobIdRequest(job_id=70000), ctx)
    assert b"#!/bin/sh\n\xff\xfe\n\0" in encode_reply(reply, 0x2600)


def test_batch_step_is_listed_only_while_running():
    reply = dispatch_request(
        MessageType.REQUEST_JOB_STEP_INFO, LISTING_QUERIES["steps"][1], make_query_context(moment="mixed")
    )
    running = [step.step_id.job_id for step in reply[1].job_steps]
    assert running == [
        step.step_id.job_id for step in recorded.load_reply("22.05", "mixed", "steps", 0x2600).record.job_steps
    ]


def test_the_configuration_names_the_cluster_for_every_release():
    for version in Version:
        ctx = Context(make_query_context().cluster, version, 0, 0, 9, Config(cluster_name="testc"), started_s=5)
        msg_type, record = dispatch_request(
            MessageType.REQUEST_BUILD_INFO, body_class(MessageType.REQUEST_BUILD_INFO)(), ctx
        )
        decoded = decode_body(msg_type, encode_body(msg_type, record, version), version)
        assert (decoded.cluster_name, decoded.boot_time) == ("testc", 5)


def test_sdiag_counters_are_reported_and_reset():
    counters = Counters(since_s=1)
    counters.count_request(MessageType.REQUEST_PING, 1001, 300)
    counters.count_request(MessageType.REQUEST_PING, 0, 100)
    counters.scheduler.add(50, depth=3, queue_length=4)
    counters.backfill.add(70, 5, 4, 6, 7, now_s=99)
    counters.backfill.started_jobs = 2
    ctx = make_query_context(counters=counters)
    stats = dispatch_request(MessageType.REQUEST_STATS_INFO, StatsRequest(command_id=1), ctx)[1]
    assert (stats.rpc_type_id, stats.rpc_type_cnt, stats.rpc_type_time) == ([1008], [2], [400])
    assert (stats.rpc_user_id, stats.rpc_user_cnt) == ([1001, 0], [1, 1])
    assert (stats.schedule_cycle_last, stats.bf_last_depth, stats.bf_when_last_cycle) == (50, 5, 99)
    assert (stats.jobs_pending, stats.jobs_running) == (len(ctx.cluster.pending), 0)
    counters.reset(now_s=7)
    assert (counters.since_s, counters.by_type, counters.backfill.started_jobs) == (7, {}, 2)


def test_only_operators_reset_counters():
    counters = Counters(since_s=1, jobs_submitted=5)
    user_reply = dispatch_request(
        MessageType.REQUEST_STATS_INFO, StatsRequest(), make_query_context(uid=1002, counters=counters)
    )
    assert (user_reply[1], counters.jobs_submitted) == (ReturnCode(2002), 5)
    root_reply = dispatch_request(MessageType.REQUEST_STATS_INFO, StatsRequest(), make_query_context(counters=counters))
    assert (root_reply[1].parts_packed, counters.jobs_submitted) == (0, 0)


def test_unchanged_listing_is_reused_with_original_timestamp():
    cluster, cache = make_query_context().cluster, ResponseCache()
    listed_s = cluster.jobs_changed_s + 1
    first = cache.encode_all_jobs(cluster, 0x2600, 0, listed_s, 7, FakeNames().user)
    assert cache.encode_all_jobs(cluster, 0x2600, 0, listed_s + 60, 7, FakeNames().user) is first
    later = decode_body(
        MessageType.RESPONSE_JOB_INFO, cache.encode_all_jobs(cluster, 0x2600, 0, listed_s + 60, 8, str), 0x2600
    )
    assert (later.last_update, later.last_backfill) == (listed_s + 60, 8), "backfill must advance last_update"
    assert later.jobs == decode_body(MessageType.RESPONSE_JOB_INFO, first, 0x2600).jobs


def test_listing_made_in_same_second_as_change_gets_new_timestamp():
    cluster, cache = make_query_context().cluster, ResponseCache()
    changed_s = cluster.jobs_changed_s
    cache.encode_all_jobs(cluster, 0x2600, 0, changed_s, 0, FakeNames().user)
    body = cache.encode_all_jobs(cluster, 0x2600, 0, changed_s + 9, 0, FakeNames().user)
    assert decode_body(MessageType.RESPONSE_JOB_INFO, body, 0x2600).last_update == changed_s + 9
    rewritten = cluster.with_(jobs_changed_s=changed_s + 20)
    body = cache.encode_all_jobs(rewritten, 0x2600, 0, changed_s + 30, 0, FakeNames().user)
    assert decode_body(MessageType.RESPONSE_JOB_INFO, body, 0x2600).last_update == changed_s + 30


def test_changed_job_is_reencoded_and_purged_job_is_evicted():
    cluster, cache = make_query_context().cluster, ResponseCache()
    cache.encode_all_jobs(cluster, 0x2600, 0, 5, 0, FakeNames().user)
    size = cache.size
    changed = cluster.jobs[70007].with_(reason=Reason.HELD_ADMIN)
    cluster = cluster.with_(jobs=cluster.jobs.set(70007, changed).delete(70009))
    body = cache.encode_all_jobs(cluster, 0x2600, 0, 5, 0, FakeNames().user)
    infos = {job.job_id: job for job in decode_body(MessageType.RESPONSE_JOB_INFO, body, 0x2600).jobs}
    assert infos[70007].state_reason == 8
    assert 70009 not in infos
    assert cache.size == size - 1


def reconfigure_unchanged(cluster):
    """Return the cluster as after a reconfigure without changes, with equal but newly built records."""
    reloaded = snapshot.load(b"".join(snapshot.dump_chunks(cluster)))
    return cluster.with_(
        partitions=reloaded.partitions,
        settings=reloaded.settings,
        node_order=reloaded.node_order,
        nodes=reloaded.nodes,
        shape_version=cluster.shape_version + 1,
    )


def list_jobs(cache, cluster):
    return cache.encode_all_jobs(cluster, 0x2600, 0, cluster.jobs_changed_s + 1, 0, FakeNames().user)


def test_cache_survives_reconfigure_without_changes():
    cluster, cache = make_query_context().cluster, ResponseCache()
    body = list_jobs(cache, cluster)
    assert list_jobs(cache, reconfigure_unchanged(cluster).with_(partitions=cluster.partitions)) is body
    assert list_jobs(cache, cluster) is body


def test_node_change_invalidates_cache():
    cluster, cache = make_query_context().cluster, ResponseCache()
    before = list_jobs(cache, cluster)
    larger = Map({name: node.with_(cpus=64, sockets=32) for name, node in cluster.nodes.items()})
    cluster = cluster.with_(nodes=larger, shape_version=cluster.shape_version + 1)
    assert before != list_jobs(cache, cluster) == list_jobs(ResponseCache(), cluster)


def test_partition_change_invalidates_cache():
    cluster, cache = make_query_context().cluster, ResponseCache()
    before = list_jobs(cache, cluster)
    shorter = cluster.partitions["debug"].with_(default_time_min=3)
    cluster = cluster.with_(partitions=cluster.partitions.set("debug", shorter))
    assert before != list_jobs(cache, cluster) == list_jobs(ResponseCache(), cluster)


def test_number_of_cached_listings_is_bounded():
    cluster, cache = make_query_context().cluster, ResponseCache()
    for flags in range(40):
        cache.encode_all_jobs(cluster, 0x2600, flags, 5, 0, FakeNames().user)
    assert cache.size <= MAX_RECORDS_PER_JOB * len(cluster.jobs)


def test_many_threads_may_read_while_jobs_change():
    cluster, cache, failures = make_query_context().cluster, ResponseCache(), []

    def read():
        state = cluster
        try:
            for round_ in range(30):
                job: Job = state.jobs[70007].with_(priority=round_)
                state = state.with_(jobs=state.jobs.set(70007, job))
                body = cache.encode_all_jobs(state, 0x2600 + 0x100 * (round_ % 5), round_ % 3, 5, 0, FakeNames().user)
                assert int.from_bytes(body[:4], "big") == len(state.jobs)
        except BaseException as failure:
            failures.append(failure)

    threads = [threading.Thread(target=read) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not failures


def test_up_to_date_client_gets_no_change_response():
    ctx = make_query_context()
    unchanged = dispatch_request(
        MessageType.REQUEST_JOB_INFO, JobInfoRequest(last_update=ctx.cluster.jobs_changed_s + 1), ctx
    )
    assert unchanged == (MessageType.RESPONSE_SLURM_RC, ReturnCode(1900))
    changed = dispatch_request(
        MessageType.REQUEST_JOB_INFO, JobInfoRequest(last_update=ctx.cluster.jobs_changed_s), ctx
    )
    assert changed[0] == MessageType.RESPONSE_JOB_INFO


def test_step_query_for_unknown_job_returns_invalid_job_id():
    request = StepInfoRequest()
    request.step_id.job_id, request.step_id.step_id = 9, NO_VAL
    reply = dispatch_request(MessageType.REQUEST_JOB_STEP_INFO, request, make_query_context())
    assert reply[1] == ReturnCode(2017)
