"""What each node of a job is told of all of them, with a prolog and with the job's end."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from flurm.bridge.nodes import gres
from flurm.bridge.nodes.credentials import credential_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.jobs import Job
from flurm.core.records.memo import Memo
from protocol import messages as wire
from protocol.constants import NO_VAL
from protocol.hostlist import fold

__all__ = ["ForAll", "for_all"]

_WIDE = 16
"""Nodes from which on that is worked out once, and not for each of them."""


class ForAll(NamedTuple):
    """Their names, the generic resources on each, and the job's credential."""

    nodes: str
    gres: list[wire.GresAllocation] | None
    credential: wire.CredentialBody


_OF_WIDE_JOBS = Memo[tuple[int, int, int], tuple[Job, ForAll]]("node_order shape_version", most=16)


def for_all(job: Job, cluster: Cluster, now_s: int, version: int, step_id: int) -> ForAll:
    """Of a job that has nodes; `step_id` is that of the credential, NO_VAL for the job as such."""
    if len(job.node_names) < _WIDE:
        return _worked_out(job, cluster, now_s, version, step_id)
    kept, key = _OF_WIDE_JOBS.of(cluster), (job.id, version, step_id)
    job = job.with_(preparing=0, prolog_taken=0, completing=0, ending_steps=())  # changed by each node that answers
    known, found = kept.get(key, (None, None))
    if found is None or known != job:
        found = _worked_out(job, cluster, now_s, version, step_id)
        kept[key] = job, found
    return found._replace(credential=replace(found.credential, ctime=now_s))


def _worked_out(job: Job, cluster: Cluster, now_s: int, version: int, step_id: int) -> ForAll:
    nodes = fold(cluster.names_by_share(job))
    of_step = "" if step_id == NO_VAL else nodes
    body = credential_of(job, cluster, now_s, version=version, step_id=step_id, step_nodes=of_step)
    return ForAll(nodes, gres.for_programs(job, cluster), body)
