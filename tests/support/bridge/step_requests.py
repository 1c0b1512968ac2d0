"""Recorded step RPCs, the job that they refer to, and builders of step requests."""

import functools
import gzip
import json
from typing import Any

import msgspec

from flurm.bridge.context import Context
from flurm.config.records import Config
from flurm.core.records.cluster import Cluster, Settings
from flurm.core.records.tables import put_node
from protocol import messages as wire
from protocol.auth import Authenticator
from protocol.auth.identity import Signer
from protocol.auth.munge import MungeKey
from protocol.codec import decode_body
from protocol.frame import decode_frame
from protocol.versions import Version
from tests.support.bridge.recorded import DATA_DIR
from tests.support.core.world import ALICE, World

NOW_S = 1000
KEY = MungeKey(b"k" * 128)
AUTHORITY = Authenticator(Signer(KEY, 0, 0), launch_signer=Signer(KEY, 0, 0))


@functools.cache
def load_step_recordings() -> dict[str, list[tuple[str, str]]]:
    return json.loads(gzip.decompress((DATA_DIR / "steps.json.gz").read_bytes()))


def decode_hex_frame(text: str) -> tuple[int, int, Any]:
    """Return (protocol version, message type, record) for a frame in hex."""
    frame = decode_frame(bytes.fromhex(text))
    return frame.version, frame.msg_type, decode_body(frame.msg_type, frame.body, frame.version)


def make_two_node_job() -> tuple[Cluster, int]:
    """Return a cluster and the ID of the job of the recordings: two CPUs and 400 MiB on each of n1 and n2."""
    world = World(nodes=4, settings=Settings(cluster_name="testc", default_memory_per_cpu_mib=100))
    for node in list(world.cluster.nodes.values()):
        features = ("fast",) if node.name in ("n1", "n2") else ("big",)
        world.cluster = put_node(world.cluster, node.with_(cores_per_socket=2, features=features))
    job_id = world.start(min_nodes=2, max_nodes=2, num_tasks=4, min_cpus=4, memory_per_node_mib=400)
    return world.cluster, job_id


def make_step_context(
    cluster: Cluster, version: int = Version.V22_05, uid: int = ALICE, config: Config | None = None
) -> Context:
    return Context(
        cluster=cluster, version=version, uid=uid, gid=uid, now_s=NOW_S, authority=AUTHORITY, peer=("10.0.0.7", 40000),
        config=config or Config(),
    )  # fmt: skip


def make_step_request(**fields: Any) -> wire.StepCreateRequest:
    """Return a recorded basic srun step request with `fields` overridden."""
    record = decode_hex_frame(load_step_recordings()["22.05"][1][0])[2]
    return msgspec.structs.replace(record, **fields)
