"""The controller's RPC table: the permission, handler, routing and response form of each request.

A handler takes the decoded request and a `Context`. It returns a `ManagerCall`, an `AdminRequest`, `Rejected`, `Done`
or a complete response. Handlers do not block, except to read a job script.

Permissions that depend only on the request type are checked before the handler runs (`authorize_rpc`). The core checks
job ownership when it applies the command. docs/reference/rpcs.md is generated from this table.
"""

import errno
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, NamedTuple

from flurm.bridge import administration as admin
from flurm.bridge import authorization, extensions, queries, reservations, shares, tokens, triggers
from flurm.bridge.authorization import (
    ADMINS,
    ADMINS_EACCES,
    ANY_USER,
    CONFIG_CLIENTS,
    COORDINATORS,
    DAEMONS,
    OPERATORS,
    OPERATORS_ACCESS_DENIED,
    OWNER,
    OWNER_ONLY,
    RESERVATION_USERS,
    SAME_USER,
    TRIGGER_USERS,
    VIEW_ADDRESSES,
    VIEW_JOBS,
    VIEW_NODES,
    VIEW_PARTITIONS,
    VIEW_RESERVATIONS,
    Permission,
)
from flurm.bridge.burst_buffer import info as buffers
from flurm.bridge.context import Context
from flurm.bridge.federation.info import federation_info
from flurm.bridge.handler_results import Action, RpcResponse
from flurm.bridge.jobs import (
    allocations,
    control,
    crontabs,
    priorities,
    resource_layout,
    sbcast,
    steps,
    submission,
    will_run,
)
from flurm.bridge.jobs import queries as job_queries
from flurm.bridge.nodes import addresses, power_saving, reports
from flurm.bridge.replies import ResponseForm, rc_response
from flurm.core.effects import Rejected
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.schema import Record


class ServedBy(StrEnum):
    """The controller that may serve a request. Other controllers forward it to the active leader."""

    RECEIVER = "the receiving controller"
    UP_TO_DATE = "any up-to-date controller"
    """Reads from the local replica, which may be slightly stale."""
    CONFIRMED_LEADER = "the leader, after confirming its leadership"
    """Reads that need more than the log: node load, scheduling results and configuration files, which only the leader
    has.

    Also queries about an allocation or a step's layout. A replica may not know yet that the job or step has started,
    and srun and salloc would take its answer to mean that the allocation was revoked.
    """
    LEADER = "the leader"
    """Requests that change state."""


@dataclass(frozen=True)
class RejectingHandler:
    """The handler of an unsupported RPC. It always responds with `code`; `reason` documents why."""

    code: int
    reason: str

    def __call__(self, record: Record | None, context: Context) -> RpcResponse:
        """Respond with the fixed error code, whatever the request contains."""
        return rc_response(self.code)


class RpcSpec(NamedTuple):
    """The permission, handler, routing and response form of one RPC type."""

    permission: Permission
    handler: Callable[[Any, Context], RpcResponse | Action]
    served_by: ServedBy
    form: ResponseForm = ResponseForm.RETURN_CODE
    stores_blobs: bool = False
    """Whether the handler stores blobs. A busy controller rejects such a request before calling the handler."""

    @property
    def is_fast(self) -> bool:
        """Whether the handler takes a short time at any cluster size, so that other requests may wait for it."""
        return self.served_by is ServedBy.LEADER or self.handler in _FAST_READS


def lookup_rpc(msg_type: int) -> RpcSpec:
    """Return how the controller serves an RPC type. An unknown type gets a handler that rejects it."""
    return TABLE.get(msg_type, _UNKNOWN)


def authorize_rpc(msg_type: int, context: Context) -> Rejected | None:
    """Return a rejection if the caller may not send this type of request, otherwise None."""
    return authorization.check_permission(lookup_rpc(msg_type).permission, context)


_EINVAL = errno.EINVAL
_SIBLINGS_ONLY = RejectingHandler(
    Errno.ESLURM_ACCESS_DENIED, "valid only on a federation sibling's persistent connection"
)
_NO_PERSISTENCE = RejectingHandler(_EINVAL, "only federation siblings and accounting may open persistent connections")

_FAST_READS = frozenset(
    {queries.ping, queries.partition_info, federation_info, job_queries.job_ready, job_queries.allocation_info}
)

_UNKNOWN = RpcSpec(ANY_USER, RejectingHandler(_EINVAL, "unknown"), ServedBy.RECEIVER)

TABLE: dict[int, RpcSpec] = {
    # Job submission and control
    MessageType.REQUEST_SUBMIT_BATCH_JOB: RpcSpec(ANY_USER, submission.submit, ServedBy.LEADER, stores_blobs=True),
    MessageType.REQUEST_RESOURCE_ALLOCATION: RpcSpec(
        ANY_USER, allocations.allocate, ServedBy.LEADER, ResponseForm.ALLOCATION
    ),
    MessageType.REQUEST_SUBMIT_BATCH_HET_JOB: RpcSpec(
        ANY_USER, submission.submit_het_job, ServedBy.LEADER, stores_blobs=True
    ),
    MessageType.REQUEST_HET_JOB_ALLOCATION: RpcSpec(
        ANY_USER, allocations.allocate_het_job, ServedBy.LEADER, ResponseForm.ALLOCATION
    ),
    MessageType.REQUEST_UPDATE_JOB: RpcSpec(OWNER, control.update, ServedBy.LEADER, ResponseForm.TEXT),
    MessageType.REQUEST_KILL_JOB: RpcSpec(OWNER, control.kill, ServedBy.LEADER, ResponseForm.SINGLE_CODE),
    MessageType.REQUEST_KILL_JOBS: RpcSpec(OWNER, control.kill_many, ServedBy.LEADER, ResponseForm.JOBS),
    MessageType.REQUEST_CANCEL_JOB_STEP: RpcSpec(OWNER, control.cancel_step, ServedBy.LEADER, ResponseForm.SINGLE_CODE),
    MessageType.REQUEST_JOB_REQUEUE: RpcSpec(OWNER, control.requeue, ServedBy.LEADER),
    MessageType.REQUEST_SUSPEND: RpcSpec(COORDINATORS, control.suspend, ServedBy.LEADER),
    MessageType.REQUEST_UPDATE_CRONTAB: RpcSpec(SAME_USER, crontabs.update_crontab, ServedBy.LEADER, stores_blobs=True),
    MessageType.REQUEST_TOP_JOB: RpcSpec(OWNER, control.top, ServedBy.LEADER),
    MessageType.REQUEST_JOB_NOTIFY: RpcSpec(OWNER, control.notify, ServedBy.LEADER),
    MessageType.REQUEST_JOB_STEP_CREATE: RpcSpec(OWNER_ONLY, steps.create, ServedBy.LEADER),
    MessageType.REQUEST_UPDATE_JOB_STEP: RpcSpec(OWNER, steps.update, ServedBy.LEADER),
    MessageType.REQUEST_COMPLETE_JOB_ALLOCATION: RpcSpec(OWNER, reports.allocation_complete, ServedBy.LEADER),
    # Job and step queries
    MessageType.REQUEST_JOB_INFO: RpcSpec(VIEW_JOBS, job_queries.job_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_JOB_INFO_SINGLE: RpcSpec(VIEW_JOBS, job_queries.job_info_single, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_JOB_USER_INFO: RpcSpec(VIEW_JOBS, job_queries.job_user_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_JOB_STATE: RpcSpec(VIEW_JOBS, job_queries.job_state, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_JOB_READY: RpcSpec(VIEW_JOBS, job_queries.job_ready, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_JOB_END_TIME: RpcSpec(VIEW_JOBS, job_queries.job_end_time, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_JOB_ALLOCATION_INFO: RpcSpec(VIEW_JOBS, job_queries.allocation_info, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_HET_JOB_ALLOC_INFO: RpcSpec(
        VIEW_JOBS, job_queries.het_allocation_info, ServedBy.CONFIRMED_LEADER
    ),
    MessageType.REQUEST_JOB_STEP_INFO: RpcSpec(VIEW_JOBS, job_queries.step_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_STEP_LAYOUT: RpcSpec(VIEW_JOBS, job_queries.step_layout, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_JOB_SBCAST_CRED: RpcSpec(OWNER, sbcast.issue_credential, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_BATCH_SCRIPT: RpcSpec(OWNER, job_queries.batch_script, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_RESOURCE_LAYOUT: RpcSpec(OWNER, resource_layout.get_resource_layout, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_CRONTAB: RpcSpec(OWNER, crontabs.get_crontab, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_JOB_WILL_RUN: RpcSpec(ANY_USER, will_run.handle_will_run, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_PRIORITY_FACTORS: RpcSpec(VIEW_JOBS, priorities.priority_factors, ServedBy.UP_TO_DATE),
    # Nodes and partitions
    MessageType.REQUEST_NODE_INFO: RpcSpec(VIEW_NODES, queries.node_info, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_NODE_INFO_SINGLE: RpcSpec(VIEW_NODES, queries.node_info_single, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_UPDATE_NODE: RpcSpec(ADMINS, admin.update_node, ServedBy.LEADER),
    MessageType.REQUEST_REBOOT_NODES: RpcSpec(ADMINS_EACCES, admin.reboot_nodes, ServedBy.LEADER),
    MessageType.REQUEST_CREATE_NODE: RpcSpec(ADMINS, admin.create_nodes, ServedBy.LEADER),
    MessageType.REQUEST_DELETE_NODE: RpcSpec(ADMINS, admin.delete_nodes, ServedBy.LEADER),
    MessageType.REQUEST_PARTITION_INFO: RpcSpec(VIEW_PARTITIONS, queries.partition_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_CREATE_PARTITION: RpcSpec(ADMINS, admin.create_partition, ServedBy.LEADER),
    MessageType.REQUEST_UPDATE_PARTITION: RpcSpec(ADMINS, admin.update_partition, ServedBy.LEADER),
    MessageType.REQUEST_DELETE_PARTITION: RpcSpec(ADMINS, admin.delete_partition, ServedBy.LEADER),
    MessageType.REQUEST_TOPO_INFO: RpcSpec(ANY_USER, queries.topology_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_TOPO_CONFIG: RpcSpec(ANY_USER, queries.topology_config, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_NODE_ALIAS_ADDRS: RpcSpec(
        VIEW_ADDRESSES, addresses.node_alias_addrs, ServedBy.CONFIRMED_LEADER
    ),
    MessageType.REQUEST_HOSTLIST_EXPANSION: RpcSpec(ANY_USER, queries.expand_hostlist, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_FRONT_END_INFO: RpcSpec(ANY_USER, queries.front_end_info, ServedBy.UP_TO_DATE),
    # Reservations
    MessageType.REQUEST_RESERVATION_INFO: RpcSpec(VIEW_RESERVATIONS, reservations.info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_CREATE_RESERVATION: RpcSpec(
        OPERATORS, reservations.create, ServedBy.LEADER, ResponseForm.OPTIONAL_TEXT
    ),
    MessageType.REQUEST_UPDATE_RESERVATION: RpcSpec(
        OPERATORS, reservations.update, ServedBy.LEADER, ResponseForm.OPTIONAL_TEXT
    ),
    MessageType.REQUEST_DELETE_RESERVATION: RpcSpec(RESERVATION_USERS, reservations.delete, ServedBy.LEADER),
    # Reports from node daemons
    MessageType.MESSAGE_NODE_REGISTRATION_STATUS: RpcSpec(
        DAEMONS, reports.register, ServedBy.LEADER, ResponseForm.TRES_LIST
    ),
    MessageType.REQUEST_COMPLETE_PROLOG: RpcSpec(DAEMONS, reports.prolog_complete, ServedBy.LEADER),
    MessageType.REQUEST_COMPLETE_BATCH_SCRIPT: RpcSpec(
        DAEMONS, reports.batch_complete, ServedBy.LEADER, ResponseForm.CLOSE_IF_BUSY
    ),
    MessageType.REQUEST_STEP_COMPLETE: RpcSpec(OWNER, reports.step_complete, ServedBy.LEADER),
    MessageType.REQUEST_STEPS_DRAINED_SUBSCRIBE: RpcSpec(DAEMONS, steps.subscribe_drained, ServedBy.LEADER),
    MessageType.MESSAGE_EPILOG_COMPLETE: RpcSpec(DAEMONS, reports.epilog_complete, ServedBy.LEADER, ResponseForm.NONE),
    # Triggers
    MessageType.REQUEST_TRIGGER_SET: RpcSpec(TRIGGER_USERS, triggers.set_trigger, ServedBy.LEADER),
    MessageType.REQUEST_TRIGGER_GET: RpcSpec(ANY_USER, triggers.get_triggers, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_TRIGGER_CLEAR: RpcSpec(ANY_USER, triggers.clear_triggers, ServedBy.LEADER),
    MessageType.REQUEST_TRIGGER_PULL: RpcSpec(ADMINS, triggers.pull_trigger, ServedBy.LEADER),
    # The controller itself
    MessageType.REQUEST_PING: RpcSpec(ANY_USER, queries.ping, ServedBy.RECEIVER),
    MessageType.REQUEST_CONTROL_STATUS: RpcSpec(ANY_USER, queries.control_status, ServedBy.RECEIVER),
    MessageType.REQUEST_AUTH_TOKEN: RpcSpec(ANY_USER, tokens.issue_token, ServedBy.RECEIVER),
    MessageType.REQUEST_FORWARD_DATA: RpcSpec(ANY_USER, extensions.forward_data, ServedBy.LEADER),
    MessageType.REQUEST_CONFIG: RpcSpec(CONFIG_CLIENTS, queries.config_files, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_BUILD_INFO: RpcSpec(ANY_USER, queries.build_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_STATS_INFO: RpcSpec(ANY_USER, queries.stats_info, ServedBy.CONFIRMED_LEADER),
    MessageType.REQUEST_RECONFIGURE: RpcSpec(ADMINS, admin.reconfigure, ServedBy.LEADER),
    MessageType.REQUEST_SHUTDOWN: RpcSpec(ADMINS, admin.shutdown, ServedBy.RECEIVER),
    MessageType.REQUEST_CONTROL: RpcSpec(ADMINS, admin.take_control, ServedBy.RECEIVER),
    MessageType.REQUEST_TAKEOVER: RpcSpec(ADMINS, admin.takeover, ServedBy.RECEIVER),
    MessageType.REQUEST_SET_DEBUG_LEVEL: RpcSpec(ADMINS_EACCES, admin.set_debug_level, ServedBy.RECEIVER),
    MessageType.REQUEST_SET_DEBUG_FLAGS: RpcSpec(ADMINS_EACCES, admin.set_debug_flags, ServedBy.RECEIVER),
    MessageType.REQUEST_SET_SCHEDLOG_LEVEL: RpcSpec(ADMINS_EACCES, admin.set_schedlog_level, ServedBy.RECEIVER),
    MessageType.REQUEST_SET_FS_DAMPENING_FACTOR: RpcSpec(ADMINS_EACCES, admin.set_dampening_factor, ServedBy.LEADER),
    MessageType.REQUEST_SET_SUSPEND_EXC_NODES: RpcSpec(ADMINS_EACCES, power_saving.exclude_nodes, ServedBy.LEADER),
    MessageType.REQUEST_SET_SUSPEND_EXC_PARTS: RpcSpec(ADMINS_EACCES, power_saving.exclude_partitions, ServedBy.LEADER),
    MessageType.REQUEST_SET_SUSPEND_EXC_STATES: RpcSpec(ADMINS_EACCES, power_saving.exclude_states, ServedBy.LEADER),
    # Optional features
    MessageType.REQUEST_LICENSE_INFO: RpcSpec(ANY_USER, queries.license_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_ASSOC_MGR_INFO: RpcSpec(ANY_USER, shares.assoc_mgr_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_SHARE_INFO: RpcSpec(ANY_USER, shares.share_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_FED_INFO: RpcSpec(ANY_USER, federation_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_BURST_BUFFER_INFO: RpcSpec(ANY_USER, buffers.burst_buffer_info, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_BURST_BUFFER_STATUS: RpcSpec(ANY_USER, queries.burst_buffer_status, ServedBy.CONFIRMED_LEADER),
    # Unsupported requests, and accounting notifications
    MessageType.REQUEST_UPDATE_FRONT_END: RpcSpec(
        OPERATORS,
        RejectingHandler(Errno.ESLURM_INVALID_NODE_NAME, "front-end nodes are not supported"),
        ServedBy.UP_TO_DATE,
    ),
    MessageType.REQUEST_SBCAST_CRED_NO_JOB: RpcSpec(
        ANY_USER,
        RejectingHandler(Errno.ESLURM_INVALID_NODE_NAME, "sbcast requires a job allocation"),
        ServedBy.UP_TO_DATE,
    ),
    MessageType.REQUEST_STEP_BY_CONTAINER_ID: RpcSpec(
        ANY_USER,
        RejectingHandler(Errno.ESLURM_INVALID_CONTAINER_ID, "steps cannot be looked up by container ID"),
        ServedBy.UP_TO_DATE,
    ),
    MessageType.REQUEST_NODE_REGISTRATION_STATUS: RpcSpec(
        ANY_USER, RejectingHandler(_EINVAL, "only node daemons serve this request"), ServedBy.UP_TO_DATE
    ),
    MessageType.REQUEST_TLS_CERT: RpcSpec(
        ANY_USER,
        RejectingHandler(Errno.SLURM_ERROR, "certificates are not issued over Slurm's protocol"),
        ServedBy.UP_TO_DATE,
    ),
    MessageType.RESPONSE_UPDATE_JOB_MEM: RpcSpec(
        DAEMONS, RejectingHandler(_EINVAL, "not implemented"), ServedBy.UP_TO_DATE
    ),
    MessageType.REQUEST_DBD_RELAY: RpcSpec(
        OPERATORS_ACCESS_DENIED,
        RejectingHandler(_EINVAL, "relaying to the accounting daemon is not supported"),
        ServedBy.UP_TO_DATE,
    ),
    MessageType.ACCOUNTING_UPDATE_MSG: RpcSpec(ADMINS_EACCES, admin.handle_accounting_update, ServedBy.LEADER),
    MessageType.ACCOUNTING_FIRST_REG: RpcSpec(ADMINS_EACCES, admin.handle_accounting_update, ServedBy.LEADER),
    MessageType.ACCOUNTING_REGISTER_CTLD: RpcSpec(ADMINS_EACCES, admin.handle_accounting_update, ServedBy.LEADER),
    MessageType.REQUEST_CTLD_MULT_MSG: RpcSpec(OPERATORS_ACCESS_DENIED, _SIBLINGS_ONLY, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_SIB_JOB_LOCK: RpcSpec(OPERATORS_ACCESS_DENIED, _SIBLINGS_ONLY, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_SIB_JOB_UNLOCK: RpcSpec(OPERATORS_ACCESS_DENIED, _SIBLINGS_ONLY, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_PERSIST_INIT: RpcSpec(ANY_USER, _NO_PERSISTENCE, ServedBy.UP_TO_DATE),
    MessageType.REQUEST_PERSIST_INIT_TLS: RpcSpec(ANY_USER, _NO_PERSISTENCE, ServedBy.UP_TO_DATE),
}
