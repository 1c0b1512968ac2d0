"""Which requests a controller answers that is not in charge, and which it gives to the one that is."""

from __future__ import annotations

from flurm.bridge.requests import By, find
from flurm.core.records.cluster import Cluster
from flurm.raft.effects import RejectReason
from protocol.constants import MessageType
from protocol.messages import AllocationInfoRequest, JobIdRequest
from protocol.schema import Record

LEADERSHIP = frozenset({RejectReason.NOT_LEADER, RejectReason.LEADERSHIP_LOST, RejectReason.TRANSFERRING})
"""Another controller has to be asked: nothing was done, or it knows by the request's id what was."""


def by_whom(msg_type: int, record: Record | None, cluster: Cluster, *, is_late: bool) -> By:
    """Which controller answers, as one sees it whose copy is `cluster`.

    That there is no such job is never said from a copy: whoever waits for the job would take it for over.
    """
    by = find(msg_type).by
    if by is By.INFORMED and (is_late or _names_an_unknown_job(record, cluster)):
        return By.SURE
    return by


def is_known_here(msg_type: int, by: By, cluster: Cluster) -> bool:
    """Whether a controller that is not in charge answers this itself."""
    if msg_type == MessageType.REQUEST_FED_INFO and cluster.federation is not None:
        return False  # only the one in charge has connections to siblings
    return by is By.ASKED or (by is By.INFORMED and cluster.version > 0)


def _names_an_unknown_job(record: Record | None, cluster: Cluster) -> bool:
    if not isinstance(record, JobIdRequest | AllocationInfoRequest):
        return False
    job_id = record.job_id or record.step_id.job_id
    return job_id not in cluster.jobs and job_id not in cluster.arrays
