"""The requests that only read. Every other request counts as a change, so a missing row cannot repeat one.

A command may be run again in a fresh process as long as it has sent nothing but these (see `effects`).
"""

import re

from protocol import admin_requests as admin
from protocol import code_snapshots, data_sets, extensions, job_copies, notifications
from protocol.codec import decode_body
from protocol.constants import DbdMessageType, MessageType
from protocol.curves import ReadCurves
from protocol.errors import ProtocolError
from protocol.frame import decode_frame
from protocol.job_files import ReadJobFiles
from protocol.job_output import JobOutputRequest
from protocol.job_waits import AwaitJob, AwaitOutput
from protocol.messages.launch import ForwardData
from protocol.read_batch import ReadBatch

RPCS = frozenset(MessageType[f"REQUEST_{name}"] for name in (
    "ASSOC_MGR_INFO", "BATCH_SCRIPT", "BUILD_INFO", "BURST_BUFFER_INFO", "CONFIG", "CONTROL_STATUS", "FED_INFO",
    "FRONT_END_INFO", "HET_JOB_ALLOC_INFO", "HOSTLIST_EXPANSION", "JOB_ALLOCATION_INFO", "JOB_INFO", "JOB_INFO_SINGLE",
    "JOB_READY", "JOB_STATE", "JOB_STEP_INFO", "JOB_STEP_STAT", "JOB_USER_INFO", "JOB_WILL_RUN", "LICENSE_INFO",
    "NODE_ALIAS_ADDRS", "NODE_INFO", "NODE_INFO_SINGLE", "PARTITION_INFO", "PING", "PRIORITY_FACTORS",
    "RESERVATION_INFO", "SHARE_INFO", "STEP_LAYOUT", "TOPO_CONFIG", "TOPO_INFO",
))  # fmt: skip
"""REQUEST_STATS_INFO is missing because it can reset the statistics."""
ACCOUNTING_RPCS = frozenset(kind for kind in DbdMessageType if kind.name.startswith("DBD_GET_"))
EXTENSIONS = (
    extensions.GetFaultTolerance, extensions.GetJobRuns, extensions.GetRetainedJob, extensions.ListGpus,
    extensions.ListQuotas, extensions.LocateGateways, extensions.FindNamedJobs,
    data_sets.ListData, data_sets.ListFullDisks, data_sets.ListDamagedDisks, data_sets.ListLeftovers,
    job_copies.CountSingleCopies, job_copies.FindHolders, job_copies.GetJobCopies, notifications.ListRequest,
    AwaitJob, AwaitOutput,
    JobOutputRequest, ReadJobFiles, ReadBatch, ReadCurves,
    extensions.CopiedOutput, extensions.StoredCopy,  # Only daemons write with these.
)  # fmt: skip
ADMIN_REQUESTS = (admin.GetClusterStatus, admin.GetConfig, admin.GetForecast, admin.ListNodes, admin.ListUsers)
_ADMIN_PATHS = frozenset(admin.PATH + request.call_name() for request in ADMIN_REQUESTS)
_GET_PATHS = ("/api/status", "/v1/users", code_snapshots.LIMITS_PATH)
_COMMIT_PATH = re.compile(code_snapshots.COMMIT_PATH.format(digest=code_snapshots.DIGEST_PATTERN))
"""Committing a stored snapshot only spreads and keeps it, so it may be repeated like a query."""


def is_query_frame(data: bytes) -> bool:
    """Return whether a Slurm message for a controller or a node, without its length prefix, only reads."""
    try:
        frame = decode_frame(data)
        if frame.msg_type != MessageType.REQUEST_FORWARD_DATA:
            return frame.msg_type in RPCS
        record = decode_body(frame.msg_type, frame.body, frame.version)
    except ProtocolError:
        return False
    assert isinstance(record, ForwardData)
    rows = (extensions.find_extension(table, record) for table in (extensions.TO_CONTROLLER, extensions.TO_NODE))
    # The controller and the nodes use some of the same addresses.
    requests = [extensions.decode_request(row, record) for row in rows if row is not None]
    return bool(requests) and all(isinstance(request, EXTENSIONS) for request in requests)


def is_query_http(method: str, path: str, body: bytes | None) -> bool:
    """Return whether a request to a gateway or to the control socket only reads."""
    if method == "GET":
        return path.partition("?")[0] in _GET_PATHS
    if path == "/v1/accounting":
        return decode_frame(body or b"").msg_type in ACCOUNTING_RPCS
    if path == "/v1/controller" or path.startswith("/v1/nodes/"):
        return is_query_frame(body or b"")
    return path in _ADMIN_PATHS or bool(_COMMIT_PATH.fullmatch(path))
