"""Encoding listings in the idle read replica, so that a request finds only the latest changes left to encode."""

from flurm.bridge import queries, shares
from flurm.bridge.jobs import priorities
from flurm.controller.read_replica.view import ReplicaView
from protocol import messages as wire
from protocol.constants import ShowFlag
from protocol.versions import NEWEST, is_supported

SQUEUE_FLAGS = int(ShowFlag.LOCAL)
"""The show flags of an ordinary user's plain `squeue`."""
SAMPLED_JOBS = 64
SHARES_INTERVAL_S = 5


def warm_listings(view: ReplicaView, now_s: int) -> None:
    """Update the cached listings of jobs, priorities, nodes and shares to the latest state."""
    cache, version = view.response_cache, guess_client_version(view)
    context = view.make_context(version, 0, 0, now_s)
    for job_version, flags in dict.fromkeys([(version, SQUEUE_FLAGS), *cache.requested_variants()]):
        cache.warm_jobs(context.cluster, job_version, flags, context.names.user)
    priorities.priority_factors(wire.PriorityFactorsRequest(), context)
    if isinstance(nodes := queries.node_info(wire.NodeInfoRequest(), context)[1], wire.NodeInfoResponse):
        view.node_encoder.encode(nodes, version)
    if abs(now_s - view.kept.get(warm_listings, 0)) >= SHARES_INTERVAL_S and shares.warm_shares(context):
        view.kept[warm_listings] = now_s


def guess_client_version(view: ReplicaView) -> int:
    """Return the protocol version from which most of the newest jobs were submitted.

    The guess stays while any of those jobs has that version, because another one means encoding all jobs again.
    """
    cluster, previous = view.cluster, view.kept.get(guess_client_version)
    newest = filter(None, map(cluster.jobs.get, range(cluster.next_job_id - SAMPLED_JOBS, cluster.next_job_id)))
    versions = [job.spec.protocol_version for job in newest if is_supported(job.spec.protocol_version)]
    if previous is None or (versions and previous not in versions):
        previous = view.kept[guess_client_version] = max(sorted(versions), key=versions.count, default=int(NEWEST))
    return int(previous)
