"""The table of FLURM's own requests to the controller, which all travel as REQUEST_FORWARD_DATA.

As in `flurm.bridge.requests`, the permission is checked before the handler runs, and docs/reference/rpcs.md is
generated from the table. `protocol.extensions` describes the addresses.
"""

import errno
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from flurm.bridge import gateway_location, notifications, personal_credentials, quotas, tokens
from flurm.bridge.authorization import (
    ADMINS_ACCESS_DENIED,
    ANY_USER,
    CONTROLLERS,
    DAEMONS,
    OWNER,
    VIEW_JOBS,
    VIEW_NODES,
    Permission,
    check_permission,
)
from flurm.bridge.context import Context
from flurm.bridge.gpus import requests as gpus
from flurm.bridge.handler_results import Action, RpcResponse
from flurm.bridge.jobs import retained_jobs, run_history
from flurm.bridge.nodes import health_reports, run_reports
from flurm.bridge.replies import rc_response
from flurm.slurm import run_records
from protocol.extensions import extension_name
from protocol.gateway import LOCATION_ADDRESS
from protocol.gpu_samples import LISTING_ADDRESS, SAMPLES_ADDRESS
from protocol.leases import LEASE_ADDRESS, LeaseRequest
from protocol.logout import LOGOUT_PREFIX
from protocol.messages.launch import ForwardData
from protocol.node_health import HEALTH_ADDRESS
from protocol.notifications import NOTIFY_ADDRESS
from protocol.personal_credentials import ISSUE_ADDRESS, MANAGE_ADDRESS, REDEEM_ADDRESS
from protocol.quotas import SET_ADDRESS, SHOW_ADDRESS
from protocol.retained_jobs import RETAINED_PREFIX
from protocol.run_messages import RUN_ADDRESS


class Extension(NamedTuple):
    """The permission, handler and purpose of one of FLURM's own requests."""

    permission: Permission
    handler: Callable[[ForwardData, Context], RpcResponse | Action]
    purpose: str


def forward_data(request: ForwardData, context: Context) -> RpcResponse | Action:
    """Authorize and handle the request that the address names. An unknown address gets EINVAL."""
    if (extension := TABLE.get(extension_name(request.address) or "")) is None:
        return rc_response(errno.EINVAL)
    return check_permission(extension.permission, context) or extension.handler(request, context)


def _renew_leases(request: ForwardData, context: Context) -> RpcResponse | LeaseRequest:
    try:
        return msgspec.json.decode(request.data, type=LeaseRequest)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return rc_response(errno.EBADMSG)


def _job_runs(request: ForwardData, context: Context) -> RpcResponse:
    query = run_records.parse_address(request.address)
    return rc_response(errno.EINVAL) if query is None else run_history.job_runs(*query, context)


TABLE: dict[str, Extension] = {
    HEALTH_ADDRESS: Extension(DAEMONS, health_reports.handle_report, "Get a node's health checks, or report a result"),
    SAMPLES_ADDRESS: Extension(DAEMONS, gpus.handle_report, "Report the use of a node's GPUs"),
    LISTING_ADDRESS: Extension(VIEW_NODES, gpus.handle_listing, "List the GPUs with their jobs and use"),
    LEASE_ADDRESS: Extension(DAEMONS, _renew_leases, "Renew the leases of a node's fenced runs"),
    RUN_ADDRESS: Extension(DAEMONS, run_reports.handle_run_message, "Get a run's time left, or report on the run"),
    run_records.ADDRESS_PREFIX: Extension(OWNER, _job_runs, "Get a job's run history"),
    RETAINED_PREFIX: Extension(VIEW_JOBS, retained_jobs.handle_request, "Get the records of a purged job"),
    SHOW_ADDRESS: Extension(ANY_USER, quotas.show_quotas, "Get quotas and their use"),
    SET_ADDRESS: Extension(ADMINS_ACCESS_DENIED, quotas.set_quota, "Change a quota"),
    tokens.LOGIN_AUDIT_ADDRESS: Extension(CONTROLLERS, tokens.audit_login, "Audit an OpenID Connect login"),
    NOTIFY_ADDRESS: Extension(ANY_USER, notifications.handle_request, "Manage the caller's notification destinations"),
    LOCATION_ADDRESS: Extension(ANY_USER, gateway_location.handle_request, "Get the gateways' addresses and CA"),
    ISSUE_ADDRESS: Extension(ANY_USER, personal_credentials.issue_code, "Issue a one-time login code"),
    REDEEM_ADDRESS: Extension(CONTROLLERS, personal_credentials.redeem_code, "Exchange a code for a credential"),
    MANAGE_ADDRESS: Extension(ANY_USER, personal_credentials.manage, "List or revoke personal credentials"),
    LOGOUT_PREFIX: Extension(ANY_USER, tokens.end_login, "End one of the caller's own web UI sessions"),
}
