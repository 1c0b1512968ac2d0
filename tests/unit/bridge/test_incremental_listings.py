"""Cached listings must equal fresh ones, and cost work in proportion to what has changed."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace
from itertools import chain
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from actors.protocol_encoder import ProtocolEncoder
from flurm.bridge.info import job_pages, job_records, job_templates, response_cache
from flurm.bridge.info.job_filter import in_listing_order
from flurm.bridge.info.jobs import job_info
from flurm.bridge.info.nodes import NodeLoad
from flurm.bridge.info.response_cache import ListingFilter, ResponseCache
from flurm.bridge.jobs import priorities
from flurm.bridge.jobs.fields import FIELDS
from flurm.core.jobs.targets import ArrayRequest
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import ArrayTask, Job, Script
from flurm.core.records.registry import Account, Association, User
from flurm.core.records.tables import put_changed_jobs, put_new_jobs
from protocol import messages as wire
from protocol.codec import decode_body, encode_body, pack
from protocol.constants import MessageType as M
from protocol.schema import Record
from protocol.versions import NEWEST, Version
from tests.support.bridge.request_helpers import dispatch_request
from tests.support.call_count import count_calls
from tests.support.scheduling.site import ALICE, BOB, SchedulingSite, make_spec
from tests.thorough import THOROUGH

SEEDS = range(12 if THOROUGH else 1)
CONF = (
    *("PriorityWeightAge=100000", "PriorityWeightFairShare=100000", "PriorityMaxAge=100", "PriorityCalcPeriod=1"),
    *("PriorityWeightTRES=cpu=1000", "PreemptType=preempt/qos", "PreemptMode=requeue"),
    "PartitionName=other Nodes=ALL TRESBillingWeights=cpu=1.3",
)
REQUESTS = {
    "squeue": (M.REQUEST_JOB_INFO, wire.JobInfoRequest()),
    "squeue -u": (M.REQUEST_JOB_USER_INFO, wire.UserJobsRequest(BOB)),
    "sprio": (M.REQUEST_PRIORITY_FACTORS, wire.PriorityFactorsRequest()),
    "nodes": (M.REQUEST_NODE_INFO, wire.NodeInfoRequest()),
    "partitions": (M.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest()),
}


def ask(site, name, cache, uid=ALICE, **changes):
    """Return the encoded response to a request, without the timestamp of a job listing."""
    context = replace(site.context(uid), response_cache=cache, **changes)
    msg_type, body = dispatch_request(*REQUESTS[name], context)
    body = encode_body(msg_type, body, context.version) if isinstance(body, Record) else bytes(body)
    return body[:4] + body[20:] if msg_type == M.RESPONSE_JOB_INFO else body


def random_history(rng, *lines):
    """Yield a site after each of a series of random events."""
    site = SchedulingSite(*CONF, *lines, nodes=4)

    def submit():
        options = rng.choice(
            ({}, {"array": ArrayRequest(0b1111)}, {"begin_s": site.now_s + 20}, {"partitions": ("other", "debug")})
        )
        site.run(rng.choice((1, 1, 2, 7)), rng.randint(1, 3), rng.choice((ALICE, BOB)), **options)

    def change_qos():
        limits = {"usage_factor": rng.choice((0.5, 1, 1.7)), "preempt_exempt_time": rng.randrange(99)}
        site.put_rows(site.cluster.registry.qos["normal"].with_(limits=limits))

    def grow_node():
        node, cluster = site.cluster.nodes["n1"], site.cluster
        nodes = cluster.nodes.set("n1", node.with_(real_memory_mib=node.real_memory_mib + 1))
        site.cluster = cluster.with_(nodes=nodes, shape_version=cluster.shape_version + 1)

    events = [
        *[submit, lambda: site.wait(rng.choice((1, 15, 60)))] * 5,
        *(change_qos, grow_node),
        lambda: site.cancel(rng.randint(1, site.cluster.next_job_id)),
        lambda: site.put_rows(Association("here", "arts", "bob", "debug", id=7, deleted=rng.random() < 0.4)),
        lambda: site.reserve(f"r{site.now_s}", minutes=1, flags="MAINT IGNORE_JOBS", nodes="n2"),
    ]
    for _ in range(70):
        rng.choice(events)()
        yield site


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("lines", [(), ("PrivateData=jobs",), ("PriorityFlags=CALCULATE_RUNNING",)], ids=str)
def test_cached_responses_equal_fresh_ones(seed, lines, monkeypatch):
    monkeypatch.setattr(job_pages, "PAGE_SIZE", 4)
    monkeypatch.setattr(job_records, "_SHARD_SIZE", 8)
    monkeypatch.setattr(job_templates, "MAX_TEMPLATES", 8)
    rng, cache, loads, states = random.Random(f"{seed}{lines}"), ResponseCache(), {}, []
    version = rng.choice(list(Version))
    for site in random_history(rng, *lines):
        loads[rng.choice(site.cluster.node_order)] = NodeLoad(rng.randrange(9), 1, rng.randrange(9))
        states.append({"cluster": site.cluster, "now_s": site.now_s})
        for name in REQUESTS:
            # Concurrent requests can reach the cache with their snapshots out of order.
            options = {"uid": rng.choice((ALICE, BOB)), "version": version, "loads": loads.get}
            options |= rng.choice(states[-2:])
            cached = ask(site, name, cache, **options)
            with monkeypatch.context() as plain:
                plain.setattr(priorities, "_FACTOR_INPUTS", id)
                assert cached == ask(site, name, ResponseCache(), **options), name


@pytest.mark.parametrize("seed", SEEDS)
def test_sshare_agrees_with_the_association_manager(seed):
    for site in random_history(random.Random(seed)):
        shares = site.send_rpc(M.REQUEST_SHARE_INFO, wire.SharesRequest())[1].assoc_shares_list
        rows = site.send_rpc(M.REQUEST_ASSOC_MGR_INFO, wire.AssocMgrInfoRequest(flags=1))[1].assoc_list
        assert [(row.tres_run_secs, row.usage_tres_raw, f"{row.usage_efctv:f}") for row in shares] == [
            (row.usage.grp_used_tres_run_secs, row.usage.usage_tres_raw, row.usage.usage_efctv) for row in rows
        ]


@pytest.mark.parametrize("seed", SEEDS)
def test_pages_keep_listing_order_when_ids_are_reused(seed, monkeypatch):
    monkeypatch.setattr(job_pages, "PAGE_SIZE", 4)
    rng, cache, jobs, array_ids = random.Random(seed), ResponseCache(), {}, (3, 17, 30)
    for _ in range(150):
        for job_id in rng.sample(range(1, 40), rng.choice((1, 2, 20))):
            array_id = job_id if job_id in array_ids else rng.choice((None, *array_ids))
            spec = make_spec(user=rng.choice((ALICE, BOB)))
            jobs[job_id] = rng.choice((None, Job(job_id, spec, array=array_id and ArrayTask(array_id, job_id))))
        cluster = put_new_jobs(Cluster(), list(filter(None, jobs.values())))
        expected = [jobs[job_id] for job_id in in_listing_order(cluster)]
        assert cache.ordered_jobs(cluster) == expected
        assert cache.ordered_jobs(cluster, BOB) == [job for job in expected if job.spec.user_id == BOB]


def site_with_queue(count, nodes=2):
    """Return a site with `count` pending jobs, of which Bob owns the first three."""
    site, specs = SchedulingSite(*CONF, nodes=nodes), (make_spec(), make_spec(user=BOB))
    jobs = [Job(n, specs[n <= 3], partition="debug", priority=0x123456) for n in range(1, count + 1)]
    site.cluster = put_new_jobs(site.cluster, jobs)
    return site


def set_priorities(site, priority):
    site.cluster = put_changed_jobs(site.cluster, [job.with_(priority=priority) for job in site.cluster.jobs.values()])


@pytest.mark.parametrize("name", REQUESTS)
def test_work_after_a_change_hardly_grows_with_the_site(name, monkeypatch):
    monkeypatch.setattr("flurm.util.throttle.BACKOFF_SLICE_S", float("inf"))  # Pauses would add calls on a busy host.

    def calls_after_change(scale):
        site, cache = site_with_queue(200 * scale, nodes=40 * scale), ResponseCache()

        def request():
            dispatch_request(*REQUESTS[name], replace(site.context(ALICE), response_cache=cache, loads={}.get))

        request()
        cluster = put_changed_jobs(site.cluster, [site.job(2).with_(reason_text="changed")])
        site.cluster = cluster.with_(nodes=cluster.nodes.set("n1", cluster.nodes["n1"].with_(comment="changed")))
        return count_calls(request)

    assert calls_after_change(10) < calls_after_change(1) + 250


def encoded_ids(site, cache, monkeypatch, name="squeue"):
    """Return the IDs of the jobs that a listing encodes, and check the listing."""
    spy = Mock(wraps=job_templates.JobEncoder.encode)
    expected = ask(site, name, ResponseCache())
    monkeypatch.setattr(job_templates.JobEncoder, "encode", lambda *args: spy(*args))
    assert ask(site, name, cache) == expected
    return [job.id for job in chain.from_iterable(call.args[3] for call in spy.call_args_list)]


@pytest.fixture
def listed():
    """Return a site and a cache that has listed its ten jobs."""
    site, cache = site_with_queue(10), ResponseCache()
    ask(site, "squeue", cache)
    return site, cache


def test_listing_of_one_user_shares_the_records_of_the_full_listing(listed, monkeypatch):
    assert encoded_ids(*listed, monkeypatch, "squeue -u") == []


def test_polling_by_many_users_does_not_evict_the_full_listing(listed):
    site, cache = listed
    for user_id in range(50_000, 50_500):
        cache.encode_all_jobs(site.cluster, NEWEST, 0, site.now_s, 0, str, ListingFilter(user_id))
    assert cache.size == 10


@pytest.mark.parametrize("name", ["squeue", "sprio"])
def test_requests_that_wait_for_a_build_share_one_listing_of_the_latest_state(name, monkeypatch):
    site, waiting, listed_counts, replies = site_with_queue(10), threading.Semaphore(0), [], []
    cache = ResponseCache(lambda: site.cluster)

    def index_while_requests_arrive(cluster, *args):
        listed_counts.append(len(cluster.jobs))
        for job_id in () if replies else (11, 12, 13):
            site.cluster = put_new_jobs(site.cluster, [site.job(1).with_(id=job_id)])
            replies.append(threads.submit(ask, site, name, cache))
            assert waiting.acquire(timeout=60)
        return ResponseCache.job_pages(cache, cluster, *args)

    monkeypatch.setattr(response_cache, "blocking_section", lambda: nullcontext(waiting.release()))
    monkeypatch.setattr(cache, "job_pages", index_while_requests_arrive)
    with ThreadPoolExecutor(3) as threads:
        ask(site, name, cache)
    assert listed_counts == [10, 13]
    assert [reply.result() for reply in replies] == [ask(site, name, ResponseCache())] * 3


@pytest.mark.parametrize("name", ["squeue", "sprio"])
@pytest.mark.parametrize("rules", ["settings", "registry"])
def test_waiting_request_gets_no_job_from_after_a_change_of_the_access_rules(name, rules, monkeypatch):
    site, waiting, replies = site_with_queue(10), threading.Semaphore(0), []
    cache = ResponseCache(lambda: site.cluster)

    def index_while_the_rules_change(*args):
        if not replies:
            replies.append(threads.submit(ask, site, name, cache))
            assert waiting.acquire(timeout=60)
            if rules == "settings":
                site.cluster = site.cluster.with_(settings=site.cluster.settings.with_())
            else:
                site.put_rows(site.cluster.registry.qos["normal"].with_(limits={"usage_factor": 2}))
            site.cluster = put_new_jobs(site.cluster, [site.job(1).with_(id=11)])
        return ResponseCache.job_pages(cache, *args)

    monkeypatch.setattr(response_cache, "blocking_section", lambda: nullcontext(waiting.release()))
    monkeypatch.setattr(cache, "job_pages", index_while_the_rules_change)
    with ThreadPoolExecutor(1) as threads:
        before = ask(site, name, cache)
    assert replies[0].result() == before


def test_new_priorities_are_patched_into_cached_records(listed, monkeypatch):
    set_priorities(listed[0], 77)
    assert encoded_ids(*listed, monkeypatch) == []


def test_priority_that_equals_another_field_is_not_confused_with_it(listed):
    site, cache = listed
    for priority in (ALICE, 1, 256, 0, 5, 1 << 40, 6):
        set_priorities(site, priority)
        assert ask(site, "squeue", cache) == ask(site, "squeue", ResponseCache())


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        ((Account("new"), Association("here", "new", id=8, parent="root")), []),
        ((User("carol", 4242), Association("here", "arts", "carol", id=8)), []),
        ((Association("here", "arts", "bob", "debug", id=8),), [1, 2, 3]),
        ((User("bob", BOB, default_accounts={"here": "physics"}),), [1, 2, 3]),
    ],
)
def test_account_change_discards_only_the_records_of_its_users(listed, monkeypatch, rows, expected):
    site, cache = listed
    site.cluster = site.cluster.with_(own_registry=site.cluster.registry.with_rows(rows))
    assert encoded_ids(site, cache, monkeypatch) == expected


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ({"job_id_list": [9, 2, 2, 99]}, [2, 9]),
        ({"uid_list": [BOB]}, [1, 2, 3]),
        ({"uid_list": [BOB, 0], "partitions": "debug,other"}, [1, 2, 3]),
        ({"uid_list": [BOB], "job_id_list": [9, 2]}, [2]),
        ({"partitions": "other"}, []),
    ],
)
def test_sprio_applies_the_filters_of_old_clients(query, expected):
    request = wire.PriorityFactorsRequest()
    request.request = type(request.request)(**query)
    response = decode_body(*site_with_queue(10).send_rpc(M.REQUEST_PRIORITY_FACTORS, request), NEWEST)
    assert [record.step_id.job_id for record in response.priority_factors_list] == expected


@pytest.mark.parametrize("version", Version)
@pytest.mark.parametrize("priority", [0, 30, job_templates._MARKER_ID])
def test_copied_records_of_identical_jobs_equal_encoded_ones(version, priority):
    spec, cluster = make_spec(), Cluster()
    jobs = [Job(n, spec, priority=priority, submit_s=n // 7, restarts=int(n == 38)) for n in range(1, 50)]
    expected = [pack(job_info(cluster, job, version, 0, str), version) for job in jobs]
    assert job_templates.JobEncoder(version, 0).encode(cluster, str, jobs) == expected


def test_job_record_has_the_script_fields_of_the_field_table():
    fields = [field for field in FIELDS if field.info_name and field.name in Script.__struct_fields__]
    job = Job(1, make_spec(), Script(**{field.name: field.name for field in fields}))
    info = job_info(Cluster(), job, NEWEST, 0, str)
    assert [getattr(info, field.info_name) for field in fields] == [field.name for field in fields]


def test_hot_upgrade_replaces_the_cache():
    published, old, inbox = SimpleNamespace(), ResponseCache(), []
    system = SimpleNamespace(env=SimpleNamespace(published=published))
    encoder = SimpleNamespace(system=system, pid=1, info=lambda _, message: inbox.append(message))
    assert job_info.__module__ in ProtocolEncoder.runs_code_of(encoder, old)
    state = ProtocolEncoder.code_change(encoder, 1, old, None)
    assert ProtocolEncoder.handle_info(encoder, *inbox, state).state is published.response_cache is not old
