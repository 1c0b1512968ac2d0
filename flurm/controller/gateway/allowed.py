"""The Slurm requests that the gateway relays. Each then gets the same permission checks as on the cluster's network.

Missing on purpose: whatever needs a connection back to the client (`srun`, `salloc`), issues another credential, or
administers the cluster.
"""

from __future__ import annotations

from flurm.slurm import run_records
from protocol import gpu_samples, job_files, job_output, notifications, personal_credentials, quotas, retained_jobs
from protocol.constants import DbdMessageType as Dbd
from protocol.constants import MessageType
from protocol.directory_cleanup import CLEAN_PREFIX
from protocol.extensions import extension_name
from protocol.messages import ForwardData
from protocol.schema import Record

CONTROLLER_REQUESTS = frozenset({
    MessageType.REQUEST_SUBMIT_BATCH_JOB, MessageType.REQUEST_JOB_WILL_RUN, MessageType.REQUEST_UPDATE_JOB,
    MessageType.REQUEST_KILL_JOB, MessageType.REQUEST_KILL_JOBS, MessageType.REQUEST_CANCEL_JOB_STEP,
    MessageType.REQUEST_JOB_REQUEUE, MessageType.REQUEST_TOP_JOB,
    MessageType.REQUEST_JOB_INFO, MessageType.REQUEST_JOB_INFO_SINGLE, MessageType.REQUEST_JOB_USER_INFO,
    MessageType.REQUEST_JOB_STATE, MessageType.REQUEST_JOB_STEP_INFO, MessageType.REQUEST_BATCH_SCRIPT,
    MessageType.REQUEST_PRIORITY_FACTORS, MessageType.REQUEST_SHARE_INFO, MessageType.REQUEST_ASSOC_MGR_INFO,
    MessageType.REQUEST_NODE_INFO, MessageType.REQUEST_NODE_INFO_SINGLE, MessageType.REQUEST_PARTITION_INFO,
    MessageType.REQUEST_RESERVATION_INFO, MessageType.REQUEST_LICENSE_INFO, MessageType.REQUEST_FED_INFO,
    MessageType.REQUEST_BUILD_INFO, MessageType.REQUEST_PING,
})  # fmt: skip
CONTROLLER_EXTENSIONS = frozenset({
    gpu_samples.LISTING_ADDRESS, run_records.ADDRESS_PREFIX, quotas.SHOW_ADDRESS, notifications.NOTIFY_ADDRESS,
    personal_credentials.MANAGE_ADDRESS, retained_jobs.RETAINED_PREFIX,
})  # fmt: skip
SLOW_NODE_EXTENSIONS = frozenset({job_files.FILES_PREFIX, CLEAN_PREFIX})
NODE_EXTENSIONS = SLOW_NODE_EXTENSIONS | {job_output.OUTPUT_PREFIX}
ACCOUNTING_QUERIES = frozenset({Dbd.DBD_GET_JOBS_COND, Dbd.DBD_GET_TRES, Dbd.DBD_GET_QOS, Dbd.DBD_GET_FEDERATIONS})


def is_extension(record: Record | None, names: frozenset[str]) -> bool:
    """Return whether a request is one of FLURM's own with one of these names."""
    return isinstance(record, ForwardData) and extension_name(record.address) in names
