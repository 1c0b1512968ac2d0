"""Every request that a controller knows, a row each: who may make it, which function decides, who answers, and how.

A function takes the decoded request and a `Context` (the cluster of that moment, who asks, in which release). It gives
a `Call` (a command and the manager that owns it), a `Control` (something for the application), a `Rejected` or `Done`,
or a ready answer. Nothing here waits, but for a script that is read.

What a request's type decides is checked before its function is called (`refusal`). What the job decides, whose owner
may change it, the core checks when it applies the command. docs/reference/rpcs.md is generated from this table.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, NamedTuple

from flurm.bridge import administration as admin
from flurm.bridge import queries, reservations, rights, shares, tokens, triggers
from flurm.bridge.buffers import shown as buffers
from flurm.bridge.calls import Answer, Mapped
from flurm.bridge.context import Context
from flurm.bridge.federation.shown import federation_info
from flurm.bridge.jobs import allocations, broadcast, control, crontabs, layout, priorities, steps, submission, will_run
from flurm.bridge.jobs import queries as job_queries
from flurm.bridge.nodes import addresses, power_saving, reports
from flurm.bridge.replies import Form, number
from flurm.bridge.rights import (
    ADDRESSES_SEEN,
    ADMINS,
    ADMINS_13,
    ALLOWED,
    ANYBODY,
    CLIENTS,
    COORDINATORS,
    DAEMONS,
    HIMSELF,
    JOBS_SEEN,
    NODES_SEEN,
    OPERATORS,
    OPERATORS_2002,
    OWNER,
    OWNER_ALONE,
    PARTITIONS_SEEN,
    RESERVATIONS_SEEN,
    RESERVERS,
    Right,
)
from flurm.core.effects import Rejected
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.schema import Record

__all__ = ["TABLE", "By", "Refused", "Request", "find", "refusal"]


class By(StrEnum):
    """Which of several controllers answers; the others pass the request on to the one in charge."""

    ASKED = "the receiving controller"
    INFORMED = "any up-to-date controller"
    """It may say a moment late what its own copy of the state says."""
    SURE = "the leader, after confirming its leadership"
    """Reads whose answer is not in the log alone: nodes tell their load to the controller in charge, which also plans,
    and whose files are the cluster's; and what a job asks about itself, of which a copy that is a moment late would
    know nothing. It answers once it is sure that no other one leads by now."""
    IN_CHARGE = "the leader"
    """What changes something."""


@dataclass(frozen=True)
class Refused:
    """The function of a request that nothing here carries out: the number that it is answered with, and why."""

    code: int
    reason: str

    def __call__(self, record: Record | None, context: Context) -> Answer:
        return number(self.code)


class Request(NamedTuple):
    """What becomes of a request."""

    right: Right
    function: Callable[[Any, Context], Answer | Mapped]
    by: By
    form: Form = Form.NUMBER
    stores: bool = False
    """Its function stores contents, so it is turned away before that where the controller is busy."""

    @property
    def is_brief(self) -> bool:
        """Whether its function takes the same short time in a cluster of any size, so that others may wait for it."""
        return self.by is By.IN_CHARGE or self.function in _BRIEF_READS


def find(msg_type: int) -> Request:
    """What becomes of a message of this type."""
    return TABLE.get(msg_type, _UNKNOWN)


def refusal(msg_type: int, context: Context) -> Rejected | None:
    """What whoever asks is told where he may not make such a request at all; None where he may."""
    return rights.refusal(find(msg_type).right, context)


_EINVAL = errno.EINVAL
_OF_SIBLINGS = Refused(Errno.ESLURM_ACCESS_DENIED, "valid only on a federation sibling's persistent connection")
_NO_PERSISTENCE = Refused(_EINVAL, "only federation siblings and accounting may open persistent connections")

_BRIEF_READS = frozenset({queries.ping, job_queries.job_ready, job_queries.allocation_info})

_UNKNOWN = Request(ANYBODY, Refused(_EINVAL, "unknown"), By.ASKED)

TABLE: dict[int, Request] = {
    # jobs: what changes them
    MessageType.REQUEST_SUBMIT_BATCH_JOB: Request(ANYBODY, submission.submit, By.IN_CHARGE, stores=True),
    MessageType.REQUEST_RESOURCE_ALLOCATION: Request(ANYBODY, allocations.allocate, By.IN_CHARGE, Form.ALLOCATION),
    MessageType.REQUEST_SUBMIT_BATCH_HET_JOB: Request(ANYBODY, submission.submit_het_job, By.IN_CHARGE, stores=True),
    MessageType.REQUEST_HET_JOB_ALLOCATION: Request(
        ANYBODY, allocations.allocate_het_job, By.IN_CHARGE, Form.ALLOCATION
    ),
    MessageType.REQUEST_UPDATE_JOB: Request(OWNER, control.update, By.IN_CHARGE, Form.TEXT),
    MessageType.REQUEST_KILL_JOB: Request(OWNER, control.kill, By.IN_CHARGE, Form.ONE_NUMBER),
    MessageType.REQUEST_KILL_JOBS: Request(OWNER, control.kill_many, By.IN_CHARGE, Form.JOBS),
    MessageType.REQUEST_CANCEL_JOB_STEP: Request(OWNER, control.cancel_step, By.IN_CHARGE, Form.ONE_NUMBER),
    MessageType.REQUEST_JOB_REQUEUE: Request(OWNER, control.requeue, By.IN_CHARGE),
    MessageType.REQUEST_SUSPEND: Request(COORDINATORS, control.suspend, By.IN_CHARGE),
    MessageType.REQUEST_UPDATE_CRONTAB: Request(HIMSELF, crontabs.write, By.IN_CHARGE, stores=True),
    MessageType.REQUEST_TOP_JOB: Request(OWNER, control.top, By.IN_CHARGE),
    MessageType.REQUEST_JOB_NOTIFY: Request(OWNER, control.notify, By.IN_CHARGE),
    MessageType.REQUEST_JOB_STEP_CREATE: Request(OWNER_ALONE, steps.create, By.IN_CHARGE),
    MessageType.REQUEST_UPDATE_JOB_STEP: Request(OWNER, steps.update, By.IN_CHARGE),
    MessageType.REQUEST_COMPLETE_JOB_ALLOCATION: Request(OWNER, reports.allocation_complete, By.IN_CHARGE),
    # jobs and steps: what is read of them
    MessageType.REQUEST_JOB_INFO: Request(JOBS_SEEN, job_queries.job_info, By.INFORMED),
    MessageType.REQUEST_JOB_INFO_SINGLE: Request(JOBS_SEEN, job_queries.job_info_single, By.INFORMED),
    MessageType.REQUEST_JOB_USER_INFO: Request(JOBS_SEEN, job_queries.job_user_info, By.INFORMED),
    MessageType.REQUEST_JOB_STATE: Request(JOBS_SEEN, job_queries.job_state, By.INFORMED),
    MessageType.REQUEST_JOB_READY: Request(JOBS_SEEN, job_queries.job_ready, By.INFORMED),
    MessageType.REQUEST_JOB_END_TIME: Request(JOBS_SEEN, job_queries.job_end_time, By.INFORMED),
    MessageType.REQUEST_JOB_ALLOCATION_INFO: Request(JOBS_SEEN, job_queries.allocation_info, By.SURE),
    MessageType.REQUEST_HET_JOB_ALLOC_INFO: Request(JOBS_SEEN, job_queries.het_allocation_info, By.SURE),
    MessageType.REQUEST_JOB_STEP_INFO: Request(JOBS_SEEN, job_queries.step_info, By.INFORMED),
    MessageType.REQUEST_STEP_LAYOUT: Request(JOBS_SEEN, job_queries.step_layout, By.INFORMED),
    MessageType.REQUEST_JOB_SBCAST_CRED: Request(OWNER, broadcast.credential, By.SURE),
    MessageType.REQUEST_BATCH_SCRIPT: Request(OWNER, job_queries.batch_script, By.INFORMED),
    MessageType.REQUEST_RESOURCE_LAYOUT: Request(OWNER, layout.answer, By.INFORMED),
    MessageType.REQUEST_CRONTAB: Request(OWNER, crontabs.read, By.INFORMED),
    MessageType.REQUEST_JOB_WILL_RUN: Request(ANYBODY, will_run.answer, By.SURE),
    MessageType.REQUEST_PRIORITY_FACTORS: Request(JOBS_SEEN, priorities.answer, By.INFORMED),
    # nodes and partitions
    MessageType.REQUEST_NODE_INFO: Request(NODES_SEEN, queries.node_info, By.SURE),
    MessageType.REQUEST_NODE_INFO_SINGLE: Request(NODES_SEEN, queries.node_info_single, By.SURE),
    MessageType.REQUEST_UPDATE_NODE: Request(ADMINS, admin.update_node, By.IN_CHARGE),
    MessageType.REQUEST_REBOOT_NODES: Request(ADMINS_13, admin.reboot_nodes, By.IN_CHARGE),
    MessageType.REQUEST_CREATE_NODE: Request(ADMINS, admin.create_nodes, By.IN_CHARGE),
    MessageType.REQUEST_DELETE_NODE: Request(ADMINS, admin.delete_nodes, By.IN_CHARGE),
    MessageType.REQUEST_PARTITION_INFO: Request(PARTITIONS_SEEN, queries.partition_info, By.INFORMED),
    MessageType.REQUEST_CREATE_PARTITION: Request(ADMINS, admin.create_partition, By.IN_CHARGE),
    MessageType.REQUEST_UPDATE_PARTITION: Request(ADMINS, admin.update_partition, By.IN_CHARGE),
    MessageType.REQUEST_DELETE_PARTITION: Request(ADMINS, admin.delete_partition, By.IN_CHARGE),
    MessageType.REQUEST_TOPO_INFO: Request(ANYBODY, queries.topology_info, By.INFORMED),
    MessageType.REQUEST_TOPO_CONFIG: Request(ANYBODY, queries.topology_config, By.INFORMED),
    MessageType.REQUEST_NODE_ALIAS_ADDRS: Request(ADDRESSES_SEEN, addresses.answer, By.SURE),
    MessageType.REQUEST_HOSTLIST_EXPANSION: Request(ANYBODY, queries.hostlist, By.INFORMED),
    MessageType.REQUEST_FRONT_END_INFO: Request(ANYBODY, queries.front_end_info, By.INFORMED),
    # reservations
    MessageType.REQUEST_RESERVATION_INFO: Request(RESERVATIONS_SEEN, reservations.info, By.INFORMED),
    MessageType.REQUEST_CREATE_RESERVATION: Request(OPERATORS, reservations.create, By.IN_CHARGE, Form.NEWER_TEXT),
    MessageType.REQUEST_UPDATE_RESERVATION: Request(OPERATORS, reservations.update, By.IN_CHARGE, Form.NEWER_TEXT),
    MessageType.REQUEST_DELETE_RESERVATION: Request(RESERVERS, reservations.delete, By.IN_CHARGE),
    # what node daemons report
    MessageType.MESSAGE_NODE_REGISTRATION_STATUS: Request(DAEMONS, reports.register, By.IN_CHARGE, Form.RESOURCES),
    MessageType.REQUEST_COMPLETE_PROLOG: Request(DAEMONS, reports.prolog_complete, By.IN_CHARGE),
    MessageType.REQUEST_COMPLETE_BATCH_SCRIPT: Request(DAEMONS, reports.batch_complete, By.IN_CHARGE, Form.UNLESS_BUSY),
    MessageType.REQUEST_STEP_COMPLETE: Request(OWNER, reports.step_complete, By.IN_CHARGE),
    MessageType.REQUEST_STEPS_DRAINED_SUBSCRIBE: Request(DAEMONS, steps.watch, By.IN_CHARGE),
    MessageType.MESSAGE_EPILOG_COMPLETE: Request(DAEMONS, reports.epilog_complete, By.IN_CHARGE, Form.NONE),
    # triggers
    MessageType.REQUEST_TRIGGER_SET: Request(ALLOWED, triggers.set_trigger, By.IN_CHARGE),
    MessageType.REQUEST_TRIGGER_GET: Request(ANYBODY, triggers.trigger_get, By.INFORMED),
    MessageType.REQUEST_TRIGGER_CLEAR: Request(ANYBODY, triggers.clear_triggers, By.IN_CHARGE),
    MessageType.REQUEST_TRIGGER_PULL: Request(ADMINS, triggers.pull_trigger, By.IN_CHARGE),
    # the controller itself
    MessageType.REQUEST_PING: Request(ANYBODY, queries.ping, By.ASKED),
    MessageType.REQUEST_CONTROL_STATUS: Request(ANYBODY, queries.control_status, By.ASKED),
    MessageType.REQUEST_AUTH_TOKEN: Request(ANYBODY, tokens.answer, By.ASKED),
    MessageType.REQUEST_FORWARD_DATA: Request(ANYBODY, tokens.end_login, By.IN_CHARGE),
    MessageType.REQUEST_CONFIG: Request(CLIENTS, queries.config_files, By.SURE),
    MessageType.REQUEST_BUILD_INFO: Request(ANYBODY, queries.build_info, By.INFORMED),
    MessageType.REQUEST_STATS_INFO: Request(ANYBODY, queries.stats_info, By.SURE),
    MessageType.REQUEST_RECONFIGURE: Request(ADMINS, admin.reconfigure, By.IN_CHARGE),
    MessageType.REQUEST_SHUTDOWN: Request(ADMINS, admin.shutdown, By.ASKED),
    MessageType.REQUEST_CONTROL: Request(ADMINS, admin.take_control, By.ASKED),
    MessageType.REQUEST_TAKEOVER: Request(ADMINS, admin.takeover, By.ASKED),
    MessageType.REQUEST_SET_DEBUG_LEVEL: Request(ADMINS_13, admin.set_debug_level, By.ASKED),
    MessageType.REQUEST_SET_DEBUG_FLAGS: Request(ADMINS_13, admin.set_debug_flags, By.ASKED),
    MessageType.REQUEST_SET_SCHEDLOG_LEVEL: Request(ADMINS_13, admin.set_schedlog_level, By.ASKED),
    MessageType.REQUEST_SET_FS_DAMPENING_FACTOR: Request(ADMINS_13, admin.set_dampening_factor, By.IN_CHARGE),
    MessageType.REQUEST_SET_SUSPEND_EXC_NODES: Request(ADMINS_13, power_saving.exclude_nodes, By.IN_CHARGE),
    MessageType.REQUEST_SET_SUSPEND_EXC_PARTS: Request(ADMINS_13, power_saving.exclude_partitions, By.IN_CHARGE),
    MessageType.REQUEST_SET_SUSPEND_EXC_STATES: Request(ADMINS_13, power_saving.exclude_states, By.IN_CHARGE),
    # what a cluster may have besides
    MessageType.REQUEST_LICENSE_INFO: Request(ANYBODY, queries.license_info, By.INFORMED),
    MessageType.REQUEST_ASSOC_MGR_INFO: Request(ANYBODY, shares.assoc_mgr_info, By.INFORMED),
    MessageType.REQUEST_SHARE_INFO: Request(ANYBODY, shares.share_info, By.INFORMED),
    MessageType.REQUEST_FED_INFO: Request(ANYBODY, federation_info, By.INFORMED),
    MessageType.REQUEST_BURST_BUFFER_INFO: Request(ANYBODY, buffers.info, By.INFORMED),
    MessageType.REQUEST_BURST_BUFFER_STATUS: Request(ANYBODY, queries.burst_buffer_status, By.SURE),
    # what nothing here carries out
    MessageType.REQUEST_UPDATE_FRONT_END: Request(
        OPERATORS, Refused(Errno.ESLURM_INVALID_NODE_NAME, "front-end nodes are not supported"), By.INFORMED
    ),
    MessageType.REQUEST_SBCAST_CRED_NO_JOB: Request(
        ANYBODY, Refused(Errno.ESLURM_INVALID_NODE_NAME, "sbcast requires a job allocation"), By.INFORMED
    ),
    MessageType.REQUEST_STEP_BY_CONTAINER_ID: Request(
        ANYBODY, Refused(Errno.ESLURM_INVALID_CONTAINER_ID, "steps cannot be looked up by container ID"), By.INFORMED
    ),
    MessageType.REQUEST_NODE_REGISTRATION_STATUS: Request(
        ANYBODY, Refused(_EINVAL, "only node daemons serve this request"), By.INFORMED
    ),
    MessageType.REQUEST_TLS_CERT: Request(
        ANYBODY, Refused(Errno.SLURM_ERROR, "certificates are not issued over Slurm's protocol"), By.INFORMED
    ),
    MessageType.RESPONSE_UPDATE_JOB_MEM: Request(DAEMONS, Refused(_EINVAL, "not implemented"), By.INFORMED),
    MessageType.REQUEST_DBD_RELAY: Request(
        OPERATORS_2002, Refused(_EINVAL, "relaying to the accounting daemon is not supported"), By.INFORMED
    ),
    MessageType.ACCOUNTING_UPDATE_MSG: Request(ADMINS_13, admin.accounts_changed, By.IN_CHARGE),
    MessageType.ACCOUNTING_FIRST_REG: Request(ADMINS_13, admin.accounts_changed, By.IN_CHARGE),
    MessageType.ACCOUNTING_REGISTER_CTLD: Request(ADMINS_13, admin.accounts_changed, By.IN_CHARGE),
    MessageType.REQUEST_CTLD_MULT_MSG: Request(OPERATORS_2002, _OF_SIBLINGS, By.INFORMED),
    MessageType.REQUEST_SIB_JOB_LOCK: Request(OPERATORS_2002, _OF_SIBLINGS, By.INFORMED),
    MessageType.REQUEST_SIB_JOB_UNLOCK: Request(OPERATORS_2002, _OF_SIBLINGS, By.INFORMED),
    MessageType.REQUEST_PERSIST_INIT: Request(ANYBODY, _NO_PERSISTENCE, By.INFORMED),
    MessageType.REQUEST_PERSIST_INIT_TLS: Request(ANYBODY, _NO_PERSISTENCE, By.INFORMED),
}
