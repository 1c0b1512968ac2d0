"""Recorded Slurm requests, and helpers that build and dispatch requests.

The recordings hold requests of unmodified 22.05, 24.11 and 26.05 clients, and RPCs that real controllers sent to nodes.
`data/bridge/requests.json.gz` maps release -> scenario step -> [message, server, frame in hex].

The recorded cluster has nodes n1 to n4 with 4 CPUs each, partitions debug (default) and long, DefMemPerCPU=50, and user
alice (uid 1001, account proj1).
"""

import functools
import gzip
import hashlib
import json
from functools import cache
from typing import Any

from flurm.bridge import configure, requests
from flurm.bridge.context import Context
from flurm.bridge.handler_results import ManagerCall
from flurm.config.records import Config, NodeConfig, PartitionConfig
from flurm.core.apply import apply
from flurm.core.commands import RegisterNode
from flurm.core.effects import Submitted
from flurm.core.records.cluster import Cluster
from flurm.core.records.nodes import NodeFacts
from protocol.auth import Authenticator
from protocol.codec import decode_body
from protocol.constants import MessageType
from protocol.frame import decode_frame
from protocol.messages import JobDescription
from tests.support.bridge.recorded import DATA_DIR
from tests.support.core.world import EMPTY_CLUSTER

RELEASES = ("22.05", "24.11", "26.05")
VERSIONS = {"22.05": 0x2600, "24.11": 0x2A00, "26.05": 0x2D00}
ALICE, BOB, ROOT, SLURM = 1001, 1002, 0, 64030
NOW_S = 1_800_000_000

NODES = tuple(
    NodeConfig(
        name=f"n{index}", cpus=4, sockets=1, cores_per_socket=4, real_memory_mib=4000, tmp_disk_mib=1000,
        features=("f1", "f2"), gres="gpu:a100:2",
    )
    for index in range(1, 5)
)  # fmt: skip
CONFIG = Config(
    cluster_name="cluster1",
    slurm_user=str(SLURM),
    nodes=NODES,
    partitions=(
        PartitionConfig(name="debug", nodes=("n1", "n2", "n3", "n4"), all_nodes=True, default=True),
        PartitionConfig(name="long", nodes=("n3", "n4"), max_time=600),
    ),
    def_mem_per_cpu=50,
    licenses="matlab:10",
)


class FakeBlobStore:
    """In-memory store for job scripts and environments."""

    def __init__(self) -> None:
        self.contents: dict[str, bytes] = {}

    def put_many(self, contents: list[bytes]) -> list[str]:
        digests = [hashlib.sha256(content).hexdigest() for content in contents]
        self.contents.update(zip(digests, contents, strict=True))
        return digests

    def introduce(self, contents: list[bytes]) -> tuple[list[str], dict[str, bytes]]:
        return self.put_many(contents), {}

    def get(self, digest: str) -> bytes:
        return self.contents[digest]


@functools.cache
def _load_recordings() -> dict[str, dict[str, list[list[str]]]]:
    return json.loads(gzip.decompress((DATA_DIR / "requests.json.gz").read_bytes()))


def recorded_message(release: str, step: str, message: str) -> Any:
    """Return the first message of the given type in a recorded scenario step, decoded."""
    return recorded_messages(release, step, message)[0][1]


def recorded_messages(release: str, step: str, message: str) -> list[tuple[str, Any]]:
    """Return (recipient, record) for every message of the given type in a recorded scenario step."""
    messages = []
    for name, server, text in _load_recordings()[release][step]:
        if name == message:
            frame = decode_frame(bytes.fromhex(text))
            messages.append((server, decode_body(frame.msg_type, frame.body, frame.version)))
    return messages


def releases_with_message(step: str, message: str) -> list[str]:
    """Return the releases whose recording of a scenario step contains the given message type."""
    return [
        release for release in RELEASES if any(row[0] == message for row in _load_recordings()[release].get(step, []))
    ]


def make_recorded_cluster() -> Cluster:
    """Return the state of the recorded cluster before any job is submitted."""
    return apply(EMPTY_CLUSTER, configure.build_configure_command(CONFIG, now_s=NOW_S, keep_changes=False)).cluster


def make_request_context(
    uid: int = ALICE,
    *,
    release: str = "22.05",
    state: Cluster | None = None,
    blobs: FakeBlobStore | None = None,
    config: Config = CONFIG,
    authority: Authenticator | None = None,
) -> Context:
    """Return the context of a request from user `uid`, by default to the recorded cluster."""
    blobs = blobs or FakeBlobStore()
    return Context(
        cluster=state if state is not None else make_recorded_cluster(),
        version=VERSIONS[release],
        uid=uid,
        gid=uid,
        now_s=NOW_S,
        config=config,
        prepare_blobs=blobs.introduce,
        read_blob=blobs.get,
        peer=("127.0.0.1", 40000),
        authority=authority,
    )


def make_job_description(**fields: Any) -> JobDescription:
    """Return the job description that sbatch sends without options, with `fields` overridden."""
    defaults = {"user_id": ALICE, "group_id": ALICE, "name": "j", "script": "#!/bin/sh\n", "environment": ["A=b"]}
    return JobDescription(**{**defaults, "work_dir": "/tmp", "min_cpus": 1, **fields})


def dispatch_request(msg_type: int, record: Any, context: Context) -> Any:
    """Return the permission error for a request if there is one, otherwise the result of its handler."""
    return requests.authorize_rpc(msg_type, context) or requests.lookup_rpc(msg_type).handler(record, context)


def add_pending_job(state: Cluster, **fields: Any) -> tuple[Cluster, int]:
    """Submit a job as alice and return the new cluster state and the job ID."""
    call = dispatch_request(4003, make_job_description(**fields), make_request_context(state=state))
    assert isinstance(call, ManagerCall), call
    outcome = apply(state, call.command)
    assert isinstance(outcome.reply, Submitted), outcome.reply
    return outcome.cluster, outcome.reply.job_id


def make_restricted_cluster(restriction):
    """Return a cluster whose partition `long` has the given restriction, and the ID of a pending job."""
    state, job_id = add_pending_job(make_recorded_cluster())
    partition = state.partitions["long"].with_(**restriction)
    return state.with_(partitions=state.partitions.set("long", partition)), job_id


def make_registered_cluster():
    """Return the recorded cluster with all nodes registered and idle."""
    state = make_recorded_cluster()
    facts = NodeFacts(cpus=4, real_memory_mib=4000, tmp_disk_mib=1000)
    for name in state.node_order:
        state = apply(state, RegisterNode(now_s=NOW_S, name=name, facts=facts)).cluster
    return state


@cache
def cluster_with_arrays():
    """Return a cluster in which every job ID used by the recorded updates is an array."""
    state = make_recorded_cluster()
    for _ in range(12):
        state, _ = add_pending_job(state, array_inx="0-1")
    return state


def dispatch(message, record, uid=ALICE, **kwargs):
    if message == "REQUEST_UPDATE_JOB":
        kwargs.setdefault("state", cluster_with_arrays())
    return dispatch_request(MessageType[message], record, make_request_context(uid, **kwargs))
