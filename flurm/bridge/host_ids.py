"""Translation of the uids and gids in messages between a client's host and the cluster.

Slurm's programs send their host's ids, and look up the ids in a reply there. So a request is translated once it is
decoded, and its reply before it is encoded. Handlers see only cluster ids. Launch credentials are signed and not for
the client, so the node translates those (`flurm.node.daemon.job_user`).
"""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from msgspec.structs import replace

from flurm.core.users.index import SAME_IDS, HostView
from flurm.slurm import name_service
from flurm.util.batches import batched
from flurm.util.throttle import backing_off
from protocol import messages as wire
from protocol.auth import Identity
from protocol.chunked_body import Body, iter_blocks, make_body
from protocol.codec import decode_body, pack, unpack_at
from protocol.constants import MessageType
from protocol.job_listing import HEADER
from protocol.schema import Record

_Convert = Callable[[int], int]
_CHUNK_RECORDS = 128


class IdFields(NamedTuple):
    """The fields of a record that hold uids, gids, and other records with ids. Each may also hold a list of them."""

    uids: tuple[str, ...] = ()
    gids: tuple[str, ...] = ()
    records: tuple[str, ...] = ()


_OWNER = IdFields(("user_id",), ("group_id",))
_ITEMS = IdFields(records=("items",))
FIELDS: dict[type, IdFields] = {
    wire.JobDescription: _OWNER,
    wire.JobDescriptionList: IdFields(records=("job_req_list",)),
    wire.JobInfo: _OWNER,
    wire.JobInfoResponse: IdFields(records=("jobs",)),
    wire.UserJobsRequest: IdFields(("user_id",)),
    wire.KillJobs: IdFields(("user_id",)),
    wire.Allocation: IdFields(("uid",), ("gid",)),
    wire.AllocationList: IdFields(records=("msg",)),
    wire.StepCreateRequest: IdFields(("user_id",)),
    wire.StepInfo: IdFields(("user_id",)),
    wire.StepInfoResponse: IdFields(records=("job_steps",)),
    wire.ContainerIdRequest: IdFields(("uid",)),
    wire.CrontabRequest: IdFields(("uid",)),
    wire.CrontabUpdateRequest: IdFields(("uid",), ("gid",), ("jobs",)),
    wire.NodeInfo: IdFields(("owner", "reason_uid")),
    wire.NodeInfoResponse: IdFields(records=("node_array",)),
    wire.PriorityFactorsFilter: IdFields(("uid_list",)),
    wire.PriorityFactorsRequest: IdFields(records=("request",)),
    wire.PriorityFactorsObject: IdFields(("user_id",)),
    wire.PriorityFactorsResponse: IdFields(records=("priority_factors_list",)),
    wire.StatsResponse: IdFields(("rpc_user_id",)),
    wire.Trigger: IdFields(("trigger_array_user_id",)),
    wire.TriggerMessage: IdFields(records=("triggers",)),
    wire.AssocMgrInfoResponse: IdFields(records=("assoc_list", "qos_list", "user_list")),
    wire.DbAssocWithUsage: IdFields(records=("assoc",)),
    wire.DbAssocMembers: IdFields(("uid",)),
    wire.DbQosWithUsage: IdFields(records=("usage",)),
    wire.DbQosUsage: IdFields(records=("user_limit_list",)),
    wire.DbUsedLimits: IdFields(("uid",)),
    wire.DbUser: IdFields(("uid",)),
    wire.DbJobCond: IdFields(("userid_list",), ("groupid_list",)),
    wire.DbArchiveCond: IdFields(records=("job_cond",)),
    wire.DbdModifyJob: IdFields(records=("cond",)),
    wire.DbEventCond: IdFields(("reason_uid_list",)),
    wire.DbJob: IdFields(("uid", "requid"), ("gid",), ("steps",)),
    wire.DbStep: IdFields(("requid",)),
    wire.DbEvent: IdFields(("reason_uid",)),
    wire.DbdJobs: _ITEMS,
    wire.DbdEvents: _ITEMS,
    wire.DbdUsers: _ITEMS,
}
ENCODED_REPLIES = frozenset({
    MessageType.RESPONSE_JOB_INFO, MessageType.RESPONSE_JOB_STEP_INFO, MessageType.RESPONSE_NODE_INFO,
    MessageType.RESPONSE_PRIORITY_FACTORS, MessageType.RESPONSE_ASSOC_MGR_INFO,
})  # fmt: skip
"""The replies with ids that handlers may return already encoded."""


def view_of(sender: Identity) -> HostView:
    """Return the ids in which a sender speaks. Laptops and the controller's own HTTP servers use cluster ids."""
    if (origin := sender.origin) is None or (directory := name_service.current_directory()) is None:
        return SAME_IDS
    return directory.index.view(origin.host, (sender.uid, origin.uid), (sender.gid, origin.gid))


def to_cluster[R](record: R, view: HostView) -> R:
    """Return a request with cluster ids in place of its host's."""
    return record if view is SAME_IDS else _translate(record, view.uids.to_cluster, view.gids.to_cluster)


def to_host[R](record: R, view: HostView) -> R:
    """Return a reply with the ids of the client's host. The record itself may be cached, and stays as it is."""
    return _translate(record, view.uids.to_host, view.gids.to_host) if view.differs else record


def reply_to_host(msg_type: int, body: Record | Body | None, version: int, view: HostView) -> Record | Body | None:
    """Like `to_host`, for a reply of the controller that may be encoded."""
    if view.differs and isinstance(body, Body) and msg_type in ENCODED_REPLIES:
        if msg_type == MessageType.RESPONSE_JOB_INFO:
            chunks = [tuple(batch) for batch in batched(_jobs_to_host(body, version, view), _CHUNK_RECORDS)]
            return make_body(b"", chunks, [sum(map(len, chunk)) for chunk in chunks])
        body = decode_body(msg_type, bytes(body), version)
    return to_host(body, view)


def _jobs_to_host(body: Body, version: int, view: HostView) -> Iterator[bytes]:
    """Yield the header and the records of an encoded job listing with the host's ids, holding one job at a time."""
    uids, gids, start = view.uids.changed, view.gids.changed, HEADER.size
    for block in backing_off(iter_blocks(body)):  # A block ends with the header or with a record.
        if start:
            yield block[:start]
        while start < len(block):
            job, end = unpack_at(wire.JobInfo, block, start, version)
            if job.user_id in uids or job.group_id in gids:
                job.user_id, job.group_id = uids.get(job.user_id, job.user_id), gids.get(job.group_id, job.group_id)
                yield pack(job, version)
            else:
                yield block[start:end]
            start = end
        start = 0


def _translate(value: Any, uid: _Convert, gid: _Convert) -> Any:
    if isinstance(value, list):
        return [_translate(item, uid, gid) for item in value]
    if (fields := FIELDS.get(type(value))) is None:
        return value
    changes = {name: _convert(getattr(value, name), uid) for name in fields.uids}
    changes |= {name: _convert(getattr(value, name), gid) for name in fields.gids}
    changes |= {name: _translate(getattr(value, name), uid, gid) for name in fields.records}
    return replace(value, **changes)


def _convert(value: Any, convert: _Convert) -> Any:
    """Convert an id or a list of ids. Accounting's filters have them as text."""
    if isinstance(value, int):
        return convert(value)
    if isinstance(value, list):
        return [_convert(item, convert) for item in value]
    return str(convert(int(value))) if value and value.isdecimal() and len(value) <= 10 else value
