"""Equal submissions are translated and validated once, and the caches never change a result."""

import grp
import os
import pwd
import random
import threading
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from immutables import Map
from msgspec.structs import asdict, replace

from flurm.bridge.jobs import job_desc, submission
from flurm.bridge.jobs.fields import fields_from_desc, script_from_desc, split_fields
from flurm.bridge.jobs.request_shapes import MAX_SHAPE_CHARS, PER_JOB_FIELDS
from flurm.core import commands as c
from flurm.core.apply import apply
from flurm.core.effects import Rejected, Submitted
from flurm.core.jobs import access_checks, validation
from flurm.core.jobs.passed_checks import PassedChecks
from flurm.core.outcome import Outcome
from flurm.core.policy.effective_limits import DENY_LIMIT, ENFORCE_USAGE_THRES
from flurm.core.records.enums import PartitionState
from flurm.core.records.jobs import Script
from flurm.core.records.nodes import Node, NodeFacts
from flurm.core.records.registry import ClusterRecord, Qos
from flurm.slurm import name_service
from protocol.auth.identity import TokenIdentity
from protocol.constants import NICE_OFFSET
from protocol.messages import JobDescription
from protocol.versions import OLDEST
from tests.support.core.world import ALICE, BOB
from tests.support.scheduling.site import BEGIN_S, SchedulingSite
from tests.thorough import thorough_only

CONF = (
    "AccountingStorageEnforce=associations,limits,qos", "EnforcePartLimits=ALL", "Licenses=matlab:1", "MaxNodeCount=4",
    "PartitionName=long Nodes=n2",
)  # fmt: skip
STAFF = 500
OPTIONS = (
    {}, {"partition": "long"}, {"partition": "debug,long"}, {"account": "arts"}, {"qos": "high"}, {"time_limit": 90},
    {"min_nodes": 3}, {"features": "fast"}, {"reservation": "r"}, {"nice": NICE_OFFSET - 5}, {"priority": 0},
    {"deadline": BEGIN_S + 3000}, {"licenses": "matlab"}, {"mail_type": 1}, {"req_nodes": "n3"}, {"user_id": BOB},
    {"tres_per_node": "gres/gpu:1"}, {"spank_job_env": ["A=1"]}, {"extra": "x"}, {"alloc_sid": 7},
    {"pn_min_tmp_disk": 99, "priority": 0}, {"pn_min_tmp_disk": 99}, {"pn_min_memory": 900},
)  # fmt: skip
OTHER_CALLERS = (
    ("uid", BOB), ("gid", STAFF), ("peer", ("10.0.0.2", 0)), ("version", OLDEST),
    ("client_identity", TokenIdentity("c")),
)  # fmt: skip
PER_JOB_VALUES = (
    {"name": "x" * 1025}, {"std_out": "x" * 2000}, {"submit_line": "x" * 200},
    {"comment": ""}, {"work_dir": "/w", "std_in": "i", "std_err": "e", "argv": ["a", None]}, {"array_inx": "1-3"},
    {"dependency": "afterok:1"}, {"dependency": "after:1?after:2,after:3"}, {"environment": ["B=2"]}, {"script": None},
    {"script": "#!/bin/sh\n#FLURM --retries=2\n"},
)  # fmt: skip


class Directory:
    """A name service whose users, groups and hosts a test can change, and the clock of its cache."""

    def __init__(self, monkeypatch):
        monkeypatch.setattr(name_service, "_cache", {})
        self._refreshes = []
        self.reset()
        monkeypatch.setattr(name_service, "time", SimpleNamespace(monotonic=lambda: self.now_s))
        monkeypatch.setattr(name_service, "_refresh_slots", threading.Semaphore(99))
        monkeypatch.setattr(name_service, "background_thread", self._defer)
        monkeypatch.setattr(name_service, "_reverse_lookup", lambda address: f"{self.host}-{address[-1]}")
        monkeypatch.setattr(pwd, "getpwuid", lambda uid: pwd.struct_passwd((self.names[uid], "", uid, uid, "", "", "")))
        monkeypatch.setattr(grp, "getgrnam", lambda name: grp.struct_group((name, "", STAFF, [])))
        monkeypatch.setattr(os, "getgrouplist", lambda name, gid: [gid, STAFF] if name in self.staff else [gid])

    def _defer(self, purpose, work, owner):
        return SimpleNamespace(start=lambda: self._refreshes.append(work))

    def finish_refreshes(self):
        while self._refreshes:
            self._refreshes.pop()()

    def reset(self):
        self.names, self.staff, self.host, self.now_s = {ALICE: "alice", BOB: "bob"}, {"alice"}, "login1", 0.0
        name_service.clear_cache()


@pytest.fixture
def directory(monkeypatch):
    return Directory(monkeypatch)


@pytest.fixture
def site(directory):
    site = SchedulingSite(*CONF)
    high = Qos("high", 2, flags=ENFORCE_USAGE_THRES, limits={"usage_thres": 0.5})
    site.put_rows(ClusterRecord("here"), high, site.cluster.registry.users["alice"].with_(admin_level=2))
    node = Node("n3", 0, cpus=4, real_memory_mib=1000, gres="gpu:1", features=("fast",))
    facts, now_s = NodeFacts(cpus=4, real_memory_mib=1000), site.now_s
    assert not isinstance(site.execute(c.RegisterNode("n3", facts, dynamic_node=node, now_s=now_s)), Rejected)
    site.reserve(in_s=9999, node_count=1, lists={"groups": ("staff",)}, uids={})
    return site


def describe(**fields):
    return JobDescription(**{"script": "#!/bin/sh\n", "environment": ["A=1"], "time_limit": 10} | fields)


def submit(record, context):
    """Return the result of each stage that a submission reaches: its translation, validation and application."""
    command = submission.build_batch_submit(record, context)
    if isinstance(command, Rejected):
        return [command]
    refusal, outcome = validation.validate_submission(context.cluster, command), apply(context.cluster, command)
    return [asdict(command), asdict(command.spec), refusal, outcome]


@contextmanager
def without_caches():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(submission, "translate_once", lambda record, context, translate: translate(record, context))
        patch.setattr(PassedChecks, "has", lambda *_: False)
        patch.setattr(PassedChecks, "add", lambda *_: None)
        yield


def with_smaller_nodes(cluster):
    """Return the cluster with nodes that have less memory and no GPUs."""
    nodes = Map({name: node.with_(gres=None, real_memory_mib=500) for name, node in cluster.nodes.items()})
    return cluster.with_(nodes=nodes, shape_version=cluster.shape_version + 1)


def list_changes(site, directory):
    """Return functions that each change one input of a submission, so that some accepted job is treated differently."""

    def execute(command):
        return lambda: site.execute(command.with_(now_s=site.now_s))

    def change_partition(**changes):
        return execute(c.UpdatePartition(0, "debug", changes=changes, now_s=0))

    def change_table(table, **changes):
        def change():
            site.cluster = site.cluster.with_(**{table: getattr(site.cluster, table).with_(**changes)})

        return change

    def change_names(ttls):
        def change():
            directory.names[ALICE], directory.host, directory.staff = "alicia", "login2", set()
            directory.now_s += ttls * name_service.CACHE_TTL_S
            if not ttls:
                name_service.clear_cache()

        return change

    return [
        change_partition(allow_groups="staff"),
        change_partition(allow_alloc_nodes="login1-1"),
        change_partition(max_time_min=60),
        change_partition(max_jobs_per_user=len(OPTIONS) * 3 // 2),
        execute(c.UpdatePartition(0, "long", PartitionState.DRAIN, now_s=0)),
        lambda: setattr(site, "cluster", site.cluster.with_(reservations=Map())),
        execute(c.UpdateNode(0, "n3", changes={"features": ()}, now_s=0)),
        lambda: setattr(site, "cluster", with_smaller_nodes(site.cluster)),
        execute(c.DeleteNodes(0, "n3", now_s=0)),
        change_table("settings", licenses=None, enforce_part_limits="NO"),
        change_table("accounting", enforced=("associations", "wckeys")),
        change_table("priority_state", fair_shares={5: 0.1, 6: 0.1}),
        lambda: site.set_limits("physics", max_submit_jobs=len(OPTIONS) * 3 // 2),
        lambda: site.put_rows(site.cluster.registry.users["alice"].with_(admin_level=1)),
        lambda: site.put_rows(Qos("high", 2, flags=DENY_LIMIT, limits={"max_wall_pj": 5})),
        lambda: setattr(site, "config", replace(site.config, job_requeue=False, max_submit_line_size=100)),
        lambda: setattr(site, "now_s", site.now_s + 4000),
        *map(change_names, (0, 0.6, 1.1)),
    ]


def submit_each_shape(site, directory, rng):
    """Submit a job of each shape, and compare the results for a second one with and without the caches."""
    for options in OPTIONS:
        record, context = describe(**options, name=rng.choice("abc")), site.context(ALICE)
        context.peer = "10.0.0.1", rng.randrange(9999)
        directory.finish_refreshes()
        if isinstance(outcome := submit(record, context)[-1], Outcome):
            context.cluster = site.cluster = outcome.cluster
        if rng.random() < 0.3:
            record = replace(record, **rng.choice(PER_JOB_VALUES))
        elif rng.random() < 0.3:
            setattr(context, *rng.choice(OTHER_CALLERS))
        cached = submit(record, context)
        with without_caches():
            assert cached == submit(record, context)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=thorough_only) for seed in range(2, 30))])
def test_cached_and_uncached_results_are_identical(site, directory, seed):
    rng, changes, start = random.Random(seed), list_changes(site, directory), (site.cluster, site.config, site.now_s)
    for change in changes:
        site.cluster, site.config, site.now_s = start
        directory.reset()
        for other in rng.sample(changes, seed % 3):
            other()
        submit_each_shape(site, directory, rng)
        change()
        submit_each_shape(site, directory, rng)


def count_calls(monkeypatch, module, name):
    calls, function = [], getattr(module, name)
    monkeypatch.setattr(module, name, lambda *args: calls.append(args) or function(*args))
    return calls


def test_jobs_that_differ_only_in_their_own_strings_are_checked_once(site, monkeypatch):
    checks = (
        (submission, "_build_spec"),
        (validation, "_check_partitions"),
        (validation, "_check_feasibility"),
        (access_checks, "_check_all_access"),
    )
    calls = [count_calls(monkeypatch, *check) for check in checks]
    for n in range(1, 4):
        record = describe(name=f"job{n}", script=f"#!/bin/sh\necho {n}\n", environment=[f"N={n}"], argv=[str(n)])
        site.cluster, reply, _ = submit(record, site.context(ALICE))[3]
        assert reply == Submitted(n) and site.job(n).script.name == f"job{n}"
        site.wait()
    assert list(map(len, calls)) == [1, 1, 1, 1]


def test_shape_with_long_strings_is_not_kept(site, monkeypatch):
    calls = count_calls(monkeypatch, submission, "_build_spec")
    for _ in range(2):
        assert submit(describe(req_context="x" * MAX_SHAPE_CHARS), site.context(ALICE))[2] is None
    assert len(calls) == 2


@pytest.mark.parametrize("field", sorted(set(PER_JOB_FIELDS) - {"script", "environment", "step_id", "crontab_entry"}))
def test_overlong_string_is_rejected_after_its_shape_was_accepted(site, field):
    text = "x" * (4 << 20)
    record = describe(**{field: [text] if field == "argv" else text})
    assert job_desc.is_too_long(record)
    assert submit(describe(), site.context(ALICE))[2] is None
    assert submission.parse_submission(record, site.context(ALICE)).code.name == "PATHNAME_TOO_LONG"


@pytest.mark.parametrize("text", [None, "", "text"])
def test_script_record_agrees_with_the_field_table(text):
    names = set(Script.__struct_fields__) & set(JobDescription.__struct_fields__) - {"argv"}
    record = JobDescription(**{name: text and f"{text} of {name}" for name in names})
    assert script_from_desc(record) == Script(**split_fields(fields_from_desc(record))[1])
