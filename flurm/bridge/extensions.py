"""The controller's handlers of the requests in `protocol.extensions`, and the permissions that its table names."""

import errno
from collections.abc import Callable
from typing import Any

from flurm.bridge import (
    authorization,
    data_sets,
    fault_tolerance,
    gateway_location,
    host_accounts,
    notifications,
    pauses,
    personal_credentials,
    quotas,
    tokens,
)
from flurm.bridge.context import Context
from flurm.bridge.gpus import requests as gpus
from flurm.bridge.handler_results import Action, RpcResponse
from flurm.bridge.jobs import copies, names, retained_jobs, run_history, single_copies, waits
from flurm.bridge.nodes import health_reports, run_reports
from flurm.bridge.replies import rc_response
from protocol import extensions, job_copies
from protocol.constants import MessageType
from protocol.data_sets import (
    DataRequest,
    ListDamagedDisks,
    ListFullDisks,
    ListLeftovers,
    ReportDamagedSnapshots,
    StorageRequest,
)
from protocol.extensions import Callers
from protocol.gpu_samples import GpuReport
from protocol.host_accounts import AccountReport
from protocol.job_waits import AwaitJob
from protocol.leases import LeaseRequest
from protocol.messages import ForwardData, ReturnCodeText
from protocol.node_health import HealthReport
from protocol.notifications import NotifyRequest
from protocol.pauses import Continue, Drain, Pause
from protocol.personal_credentials import IssueRequest, ManageRequest, RedeemRequest
from protocol.quotas import QuotaRequest
from protocol.run_messages import RunReport

PERMISSIONS = {
    Callers.ANY_USER: authorization.ANY_USER,
    Callers.JOB_VIEWERS: authorization.VIEW_JOBS,
    Callers.NODE_VIEWERS: authorization.VIEW_NODES,
    Callers.OWNER: authorization.OWNER,
    Callers.ADMINISTRATORS: authorization.ADMINS_ACCESS_DENIED,
    Callers.DAEMONS: authorization.DAEMONS,
    Callers.CONTROLLERS: authorization.CONTROLLERS,
}
HANDLERS: dict[object, Callable[[Any, Context], RpcResponse | Action]] = {
    HealthReport: health_reports.handle_report,
    AccountReport: host_accounts.handle_report,
    GpuReport: gpus.handle_report,
    extensions.ListGpus: gpus.handle_listing,
    LeaseRequest: lambda request, context: request,  # The dispatcher passes it to the job manager.
    RunReport: run_reports.handle_run_message,
    extensions.GetJobRuns: run_history.job_runs,
    extensions.GetRetainedJob: retained_jobs.handle_request,
    extensions.FindNamedJobs: names.find_named_jobs,
    AwaitJob: waits.handle_request,
    Pause: pauses.pause_or_continue,
    Continue: pauses.pause_or_continue,
    Drain: pauses.drain,
    job_copies.FindHolders: copies.find_holders,
    job_copies.CopyReport: copies.handle_report,
    job_copies.GetJobCopies: copies.job_copies,
    job_copies.CountSingleCopies: single_copies.count_single_copies,
    extensions.ListQuotas: quotas.show_quotas,
    QuotaRequest: quotas.set_quota,
    extensions.LoginAudit: tokens.audit_login,
    NotifyRequest: notifications.handle_request,
    DataRequest: data_sets.handle_request,
    ListFullDisks: data_sets.list_full_disks,
    ListDamagedDisks: data_sets.list_damaged_disks,
    ListLeftovers: data_sets.list_leftovers,
    ReportDamagedSnapshots: data_sets.record_damaged_snapshots,
    StorageRequest: data_sets.handle_node_request,
    extensions.MayConvertFiles: lambda _, context: extensions.encode_reply(True),
    extensions.LookAtOwnDirectory: lambda request, context: request,  # The dispatcher starts a process for it.
    extensions.LocateGateways: gateway_location.handle_request,
    extensions.GetFaultTolerance: fault_tolerance.handle_request,
    IssueRequest: personal_credentials.issue_code,
    RedeemRequest: personal_credentials.redeem_code,
    ManageRequest: personal_credentials.manage,
    extensions.Logout: tokens.end_login,
}


def forward_data(record: ForwardData, context: Context) -> RpcResponse | Action:
    """Authorize, decode and handle a request. Only an unknown one gets EINVAL, as it would from slurmctld."""
    if (row := extensions.find_extension(extensions.TO_CONTROLLER, record)) is None:
        return rc_response(errno.EINVAL)
    if denial := authorization.check_permission(PERMISSIONS[row.callers], context):
        return denial
    if (request := extensions.decode_request(row, record)) is None:
        return MessageType.RESPONSE_SLURM_RC_MSG, ReturnCodeText(errno.EBADMSG, "the request is malformed or too long")
    return HANDLERS[row.request](request, context)
