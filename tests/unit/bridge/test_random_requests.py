"""Requests with extreme values must not crash a core rule or break later listings."""

import dataclasses
import random
from typing import Any

import pytest

from flurm.bridge.handler_results import ManagerCall
from flurm.core.apply import apply
from flurm.core.commands import CreatePartition, SubmitJob, UpdatePartition, decode, encode
from flurm.core.effects import RuleFailed
from flurm.core.jobs import validation
from flurm.core.nodes.partitions import resolve_nodes
from flurm.core.records.cluster import Cluster
from flurm.sched.plan import plan
from flurm.sched.queue import queue_order
from flurm.slurm.sanitize import sanitize_record
from protocol import messages as wire
from protocol.codec import encode_body
from protocol.constants import MessageType as M
from tests.support.bridge.request_helpers import (
    ALICE,
    NOW_S,
    ROOT,
    dispatch_request,
    make_job_description,
    make_recorded_cluster,
    make_request_context,
)
from tests.thorough import THOROUGH

STRINGS = (
    "", "x", "1", "1_1", "1_*", "1_[0-3]", "1_[", "1_[0-99999]", "9" * 30, "(" * 2000, "[", "n[1-4]", "n[1-65536]",
    "n[1-" + "9" * 20 + "]", "n1," * 3000, "ALL", "n1", "n99", "(null)", "f1&f2", "f1|", "[f1*2&f2*3]", "f1&" * 2000,
    "(" * 900 + "f1" + ")" * 900, "afterok:1", "afterok:" + "9" * 30, "after:1+" + "9" * 30, "singleton?singleton",
    "0-3", "0-999999", "1%0", "%2", "1%" + "9" * 20, "x" * 70000, "b\udcff", "debug", "long,debug", "gpu:1",
)  # fmt: skip
BOUNDARY_VALUES = tuple((1 << bits) - less for bits in (8, 16, 32, 64) for less in (1, 2, 3))
NUMBERS = (0, 1, 2, 3, 5, 8, 64, 228, 4096, 10**6, 1 << 31, 1 << 63, 1 << 63 | 5, *BOUNDARY_VALUES)
REQUEST_BUILDERS = {
    M.REQUEST_SUBMIT_BATCH_JOB: make_job_description,
    M.REQUEST_UPDATE_JOB: lambda: wire.JobDescription(job_id_str="1"),
    M.REQUEST_KILL_JOB: lambda: wire.KillStep(sjob_id="1"),
    M.REQUEST_JOB_REQUEUE: lambda: wire.RequeueJob(job_id_str="1"),
    M.REQUEST_TOP_JOB: lambda: wire.TopJob(job_id_str="1"),
    M.REQUEST_UPDATE_NODE: lambda: wire.NodeUpdate(node_names="n1"),
    M.REQUEST_CREATE_PARTITION: lambda: wire.PartitionUpdate(name="made"),
    M.REQUEST_UPDATE_PARTITION: lambda: wire.PartitionUpdate(name="debug"),
}
LISTINGS = (
    (M.REQUEST_JOB_INFO, wire.JobInfoRequest(show_flags=2)),
    (M.REQUEST_NODE_INFO, wire.NodeInfoRequest()),
    (M.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest()),
)


def randomize_fields(record: Any, rng: random.Random) -> Any:
    """Set up to six fields of a record to random extreme values, in place, and return the record."""
    for name in rng.sample(record.__struct_fields__, rng.randint(1, min(6, len(record.__struct_fields__)))):
        value = getattr(record, name)
        if isinstance(value, int):
            setattr(record, name, rng.choice(NUMBERS))
        elif value is None or isinstance(value, str):
            setattr(record, name, rng.choice(STRINGS))
    return record


def is_encodable(msg_type: int, record: Any) -> bool:
    """Return whether the record can be encoded for the wire."""
    try:
        encode_body(msg_type, record, 0x2A00)
    except Exception:
        return False
    return True


def apply_request(state: Cluster, msg_type: int, record: Any, uid: int) -> Cluster:
    """Process a request as the controller does, assert that no rule fails, and return the new state."""
    sanitize_record(record)
    call = dispatch_request(msg_type, record, dataclasses.replace(make_request_context(), cluster=state, uid=uid))
    if not isinstance(call, ManagerCall):
        return state
    command = call.command
    if isinstance(command, SubmitJob) and validation.validate_submission(state, command) is not None:
        return state
    if isinstance(command, CreatePartition | UpdatePartition):
        resolve_nodes(state, str(getattr(command, "changes", {}).get("nodes", "")))
    assert decode(encode(command)) is not None
    outcome = apply(state, command)
    failures = [effect.traceback for effect in outcome.effects if isinstance(effect, RuleFailed)]
    assert not failures, failures[0]
    return outcome.cluster


@pytest.mark.parametrize("seed", range(100 if THOROUGH else 20))
def test_random_requests_break_neither_rules_nor_listings(seed):
    rng, state = random.Random(seed), make_recorded_cluster()
    for _ in range(30):
        msg_type = rng.choice([*REQUEST_BUILDERS, M.REQUEST_SUBMIT_BATCH_JOB])
        record = randomize_fields(REQUEST_BUILDERS[msg_type](), rng)
        if msg_type == M.REQUEST_SUBMIT_BATCH_JOB and rng.random() < 0.5:
            record.priority = 0
        if is_encodable(msg_type, record):
            state = apply_request(state, msg_type, record, rng.choice((ALICE, ROOT)))
    plan(state, queue_order(state, NOW_S), NOW_S)
    for version in (0x2600, 0x2A00):
        query_context = dataclasses.replace(make_request_context(), cluster=state, version=version)
        for query, listing in LISTINGS:
            msg_type, body = dispatch_request(query, listing, query_context)
            assert isinstance(body, bytes) or encode_body(msg_type, body, version)
