"""Decides which requests a follower serves itself and which it forwards to the active leader."""

from flurm.bridge.requests import ServedBy, lookup_rpc
from flurm.core.records.cluster import Cluster
from flurm.raft.effects import RejectReason
from protocol.constants import NO_VAL, MessageType
from protocol.extensions import TO_CONTROLLER, LookAtOwnDirectory, decode_request, find_extension
from protocol.job_waits import AwaitJob
from protocol.messages import ForwardData, JobIdRequest, JobStateRequest, StepInfoRequest
from protocol.schema import Record

LEADER_CHANGE_REASONS = frozenset({RejectReason.NOT_LEADER, RejectReason.LEADERSHIP_LOST, RejectReason.TRANSFERRING})
"""Rejections that call for a retry on another controller.

Either nothing was done, or the request ID deduplicates the retry.
"""


def route_for(msg_type: int, record: Record | None, cluster: Cluster, *, is_stale: bool) -> ServedBy:
    """Return which kind of controller must serve a request, given the local replica `cluster`.

    A replica never reports that a job is unknown, because a client waiting for the job would consider it finished.
    """
    if (extension := find_extension(TO_CONTROLLER, record)) and extension.request is LookAtOwnDirectory:
        return ServedBy.RECEIVER
    route = lookup_rpc(msg_type).served_by
    if extension and extension.request is AwaitJob and isinstance(record, ForwardData):
        request = decode_request(extension, record)
        route, record = ServedBy.UP_TO_DATE, JobIdRequest(job_id=request.job_id) if request else None
    if route is ServedBy.UP_TO_DATE and (is_stale or _refers_to_unknown_job(record, cluster)):
        return ServedBy.CONFIRMED_LEADER
    return route


def can_serve_on_follower(msg_type: int, route: ServedBy, cluster: Cluster) -> bool:
    """Return whether a controller that is not the active leader may serve the request itself."""
    if msg_type == MessageType.REQUEST_FED_INFO and cluster.federation is not None:
        return False  # Only the leader has connections to siblings.
    return route is ServedBy.RECEIVER or (route is ServedBy.UP_TO_DATE and cluster.version > 0)


def _refers_to_unknown_job(record: Record | None, cluster: Cluster) -> bool:
    """Return whether the request asks about a job or array ID that the cluster state does not have."""
    return any(job_id not in cluster.jobs and job_id not in cluster.arrays for job_id in queried_job_ids(record))


def queried_job_ids(record: Record | None) -> list[int]:
    """Return the job IDs that a query names. A query for all jobs names none."""
    match record:
        case JobIdRequest():
            return [record.job_id or record.step_id.job_id]
        case JobStateRequest():
            return [item.job_ids_step_id_job_id for item in record.items]
        case StepInfoRequest() if record.step_id.job_id not in (0, NO_VAL):
            return [record.step_id.job_id]
    return []
