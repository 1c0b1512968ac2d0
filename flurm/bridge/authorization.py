"""Authorization: RPC permissions, PrivateData and partition access by group.

Root and SlurmUser may do anything. Other users have Slurm's usual rights over their own jobs, and the registry can make
them coordinators, operators or administrators (see `flurm.core.outcome`). The error codes are those observed from
slurmctld 22.05.
"""

from collections.abc import Iterable
from enum import StrEnum
from functools import cache, partial
from typing import NamedTuple

from flurm.bridge.context import Context
from flurm.bridge.info.command_lines import without_command_line
from flurm.bridge.info.job_filter import without_hidden_jobs
from flurm.bridge.info.nodes import hidden_nodes
from flurm.bridge.jobs.mcs import has_label
from flurm.core.effects import Rejected
from flurm.core.outcome import is_administrator, is_coordinator, is_operator, is_super_user
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from flurm.core.scripts.triggers import can_set_trigger
from flurm.sched.partition_access import has_allowed_group
from flurm.slurm import name_service
from protocol.constants import PrivateData, ShowFlag

ANONYMOUS_UID = 0xFFFFFFFF
"""The uid of a web visitor who is not logged in. No user or group has it."""


class Role(StrEnum):
    """The class of users that may send a request."""

    ANY_USER = "any user"
    OWNER = "the job's owner, operators"
    OWNER_ONLY = "the job's owner"
    SAME_USER = "users for themselves; root and SlurmUser for any user"
    RESERVATION_USERS = "operators; also the reservation's users if USER_DELETE or user_resv_delete is set"
    COORDINATORS = "operators; coordinators of the job's account"
    OPERATORS = "operators"
    ADMINISTRATORS = "administrators"
    DAEMONS = "node daemons (root, SlurmUser)"
    CONTROLLERS = "controllers (root, SlurmUser, the controller's own user)"
    CONFIG_CLIENTS = "any user; only root and SlurmUser receive node daemon files and change notifications"
    TRIGGER_USERS = "root and SlurmUser; any user if allow_user_triggers is set"


class Permission(NamedTuple):
    """The role that a request needs, the error for other users, and the PrivateData flag that applies."""

    role: Role
    error: Refusal | None = None
    private: PrivateData = PrivateData(0)


ANY_USER = Permission(Role.ANY_USER)
OWNER = Permission(Role.OWNER)
OWNER_ONLY = Permission(Role.OWNER_ONLY)
SAME_USER = Permission(Role.SAME_USER)
RESERVATION_USERS = Permission(Role.RESERVATION_USERS)
CONFIG_CLIENTS = Permission(Role.CONFIG_CLIENTS)
TRIGGER_USERS = Permission(Role.TRIGGER_USERS, Refusal.ACCESS_DENIED)
COORDINATORS = Permission(Role.COORDINATORS, Refusal.ACCESS_DENIED)
DAEMONS = Permission(Role.DAEMONS, Refusal.USER_ID_MISSING)
CONTROLLERS = Permission(Role.CONTROLLERS, Refusal.ACCESS_DENIED)
OPERATORS = Permission(Role.OPERATORS, Refusal.USER_ID_MISSING)
ADMINS = Permission(Role.ADMINISTRATORS, Refusal.USER_ID_MISSING)
ADMINS_ACCESS_DENIED = Permission(Role.ADMINISTRATORS, Refusal.ACCESS_DENIED)
ADMINS_EACCES = Permission(Role.ADMINISTRATORS, Refusal.PERMISSION)
OPERATORS_ACCESS_DENIED = Permission(Role.OPERATORS, Refusal.ACCESS_DENIED)
"""Depending on the RPC, slurmctld reports a missing privilege with one of three error codes."""
VIEW_JOBS = Permission(Role.ANY_USER, private=PrivateData.JOBS)
"""Other users' jobs are filtered out individually."""
VIEW_RESERVATIONS = Permission(Role.ANY_USER, private=PrivateData.RESERVATIONS)
VIEW_ADDRESSES = Permission(Role.ANY_USER, private=PrivateData.NODES)
"""Users may see the nodes on which they have a job."""
VIEW_NODES = Permission(Role.ANY_USER, Refusal.ACCESS_DENIED, PrivateData.NODES)
VIEW_PARTITIONS = Permission(Role.ANY_USER, Refusal.ACCESS_DENIED, PrivateData.PARTITIONS)


def check_permission(permission: Permission, context: Context) -> Rejected | None:
    """Return a rejection if the caller lacks the permission, or None if the handler should run."""
    return None if permission.error is None or _has_permission(permission, context) else Rejected(permission.error)


def _has_permission(permission: Permission, context: Context) -> bool:
    """Return whether the RPC's caller has the required role and is not excluded by PrivateData.

    Roles that depend on the request's target, such as job ownership, are not checked here.
    """
    match permission.role:
        case Role.COORDINATORS:
            user = context.cluster.registry.user_by_uid(context.uid)
            return bool(user and user.coordinates) or is_operator(context.cluster, context.uid)
        case Role.OPERATORS:
            return is_operator(context.cluster, context.uid)
        case Role.ADMINISTRATORS:
            return is_administrator(context.cluster, context.uid)
        case Role.DAEMONS:
            return is_daemon(context)
        case Role.CONTROLLERS:
            return context.authority is not None and context.authority.is_privileged(context.uid)
        case Role.TRIGGER_USERS:
            return can_set_trigger(context.cluster, context.uid)
    return not (permission.private and is_hidden_from_caller(context, permission.private))


def describe_permission(permission: Permission) -> str:
    """Return a human-readable description of a permission."""
    if not permission.private:
        return permission.role
    flag_name = (permission.private.name or "").lower()
    return (
        f"{permission.role}; with PrivateData={flag_name}, "
        f"{'only operators' if permission.error else 'users see only their own'}"
    )


def is_daemon(context: Context) -> bool:
    """Return whether the caller is root or SlurmUser, and so may act as a cluster daemon."""
    return is_super_user(context.cluster, context.uid)


def is_hidden_from_caller(context: Context, category: PrivateData) -> bool:
    """Return whether PrivateData hides this category of data from the caller."""
    return (category.name or "").lower() in context.config.private_data and not is_operator(
        context.cluster, context.uid
    )


def may_see_job(context: Context, job: Job) -> bool:
    """Return whether PrivateData=jobs lets the caller see this job."""
    owns_or_coordinates = context.owns(job) or is_coordinator(context.cluster, context.uid, job)
    return (
        owns_or_coordinates
        or not is_hidden_from_caller(context, PrivateData.JOBS)
        or _may_see_label(context, job.spec.mcs_label)
    )


def sees_all_command_lines(context: Context) -> bool:
    """Return whether the caller may see the command lines of other users' jobs (`flurm.bridge.info.command_lines`)."""
    return context.config.slurm_conf is not None or is_operator(context.cluster, context.uid)


def without_others_command_lines(context: Context, jobs: list[Job]) -> list[Job]:
    """Return the jobs with only the command lines that the caller may see."""
    if sees_all_command_lines(context):
        return jobs
    return [job if context.owns(job) else without_command_line(job) for job in jobs]


def sees_only_own_jobs(context: Context) -> bool:
    """Return whether PrivateData=jobs hides all other users' jobs. Coordinators and MCS labels are exceptions."""
    if not is_hidden_from_caller(context, PrivateData.JOBS):
        return False
    user = context.cluster.registry.user_by_uid(context.uid)
    return not (user is not None and user.coordinates) and not sees_jobs_by_label(context)


def sees_jobs_by_label(context: Context) -> bool:
    """Return whether MCSParameters=privatedata lets the caller see other users' jobs despite PrivateData=jobs."""
    mcs = context.cluster.settings.mcs
    return mcs is not None and mcs.private_data and context.uid != ANONYMOUS_UID


def _may_see_label(context: Context, label: str | None) -> bool:
    """Return whether MCS lets the caller see jobs with this label. As in Slurm, unlabelled jobs qualify."""
    return sees_jobs_by_label(context) and (not label or has_label(context.cluster, context.uid, label))


def effective_show_flags(context: Context, show_flags: int) -> int:
    """Return the request's show flags, adding SHOW_ALL if the caller is an operator."""
    return show_flags | ShowFlag.ALL if is_operator(context.cluster, context.uid) else show_flags


def filter_visible_jobs(context: Context, jobs: Iterable[Job], show_flags: int = 0) -> Iterable[Job]:
    """Return the jobs to list for the caller.

    Jobs that PrivateData hides are omitted. Without SHOW_ALL, so are jobs whose partitions are all hidden or denied to
    the caller.
    """
    cluster, uid = context.cluster, context.uid
    if is_hidden_from_caller(context, PrivateData.JOBS):
        may_see_label = cache(partial(_may_see_label, context))
        jobs = (
            job
            for job in jobs
            if context.owns(job) or may_see_label(job.spec.mcs_label) or is_coordinator(cluster, uid, job)
        )
    return without_hidden_jobs(
        cluster, jobs, effective_show_flags(context, show_flags), partitions_denied_to_caller(context)
    )


def nodes_hidden_from_caller(context: Context, show_flags: int = 0) -> int:
    """Return the bitmask of the nodes that node info responses hide from the caller.

    With PrivateData=nodes, only operators see any node. Otherwise the mask has the nodes of partitions that are hidden
    or denied to the caller.
    """
    if is_hidden_from_caller(context, PrivateData.NODES):
        return (1 << len(context.cluster.node_order)) - 1
    return hidden_nodes(
        context.cluster, effective_show_flags(context, show_flags), partitions_denied_to_caller(context)
    )


def partitions_denied_to_user(cluster: Cluster, user_id: int) -> frozenset[str]:
    """Return the names of the partitions that AllowGroups prevents a user from seeing and using."""
    restricted = [partition for partition in cluster.partitions.values() if partition.allow_groups is not None]
    if not restricted or is_super_user(cluster, user_id):
        return frozenset()
    allowed_groups = {name for partition in restricted for name in (partition.allow_groups or "").split(",")}
    user_groups = name_service.groups_of(user_id).intersection(
        sorted(allowed_groups)
    )  # One batch, since lookups may be slow.
    return frozenset(
        partition.name
        for partition in restricted
        if not has_allowed_group(cluster, partition, user_id, lambda _: user_groups)
    )


def partitions_denied_to_caller(context: Context) -> frozenset[str]:
    """Return the names of the partitions whose AllowGroups excludes the caller."""
    return partitions_denied_to_user(context.cluster, context.uid)
