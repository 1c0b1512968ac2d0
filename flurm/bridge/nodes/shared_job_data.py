"""The part of a job's prolog and termination requests that is the same for all its nodes."""

from typing import NamedTuple

from msgspec.structs import replace

from flurm.bridge.nodes import gres
from flurm.bridge.nodes.credentials import job_credential
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.state_cache import StateCache
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.hostlist import fold

_MIN_CACHED_NODES = 16
"""For jobs with at least this many nodes, the data is computed once instead of per node."""


class SharedJobData(NamedTuple):
    """The node list, GRES and credential that all of a job's prolog or termination requests share."""

    nodes: str
    gres: list[wire.GresAllocation] | None
    credential: wire.CredentialBody


_WIDE_JOB_CACHE = StateCache[tuple[int, int, int], tuple[Job, SharedJobData]]("node_order shape_version", most=16)


def get_shared_job_data(job: Job, cluster: Cluster, now_s: int, version: int, step_id: int) -> SharedJobData:
    """Return the node list, GRES and credential for a job's prolog or termination requests.

    They are the same for all of the job's nodes, and are cached for wide jobs. `step_id` is the credential's step, or
    NO_VAL.
    """
    if len(job.node_names) < _MIN_CACHED_NODES:
        return _compute_shared_data(job, cluster, now_s, version, step_id)
    cache, key = _WIDE_JOB_CACHE.for_state(cluster), (job.id, version, step_id)
    # These fields change with each node's response.
    job = job.with_(prolog_nodes=0, prolog_accepted=0, completing=0, ending_steps=())
    cached_job, data = cache.get(key, (None, None))
    if data is None or cached_job != job:
        data = _compute_shared_data(job, cluster, now_s, version, step_id)
        cache[key] = job, data
    return data._replace(credential=replace(data.credential, ctime=now_s))


def _compute_shared_data(job: Job, cluster: Cluster, now_s: int, version: int, step_id: int) -> SharedJobData:
    """Build the node list, GRES and credential for a job's prolog or termination, without the cache."""
    nodes = fold(cluster.names_by_share(job))
    step_nodes = "" if step_id == NO_VAL else nodes
    body = job_credential(job, cluster, now_s, version=version, step_id=step_id, step_nodes=step_nodes)
    return SharedJobData(nodes, gres.prolog_gres(job, cluster), body)
