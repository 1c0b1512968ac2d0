"""The result of applying a command, and the permission checks that rules share."""

from enum import IntEnum
from typing import NamedTuple

from flurm.core.effects import Done, Effect, Rejected, Reply
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from flurm.core.records.name_case import ascii_lower


class Outcome(NamedTuple):
    """The result of one command: the new state, the reply and the effects to execute."""

    cluster: Cluster
    reply: Reply = Done()
    effects: tuple[Effect, ...] = ()


def rejected(cluster: Cluster, code: Refusal, text: str | None = None) -> Outcome:
    """Return an outcome that rejects the command and leaves the state unchanged."""
    return Outcome(cluster, Rejected(code, text))


class AdminLevel(IntEnum):
    """A user's AdminLevel (sacctmgr(1)), with an extra level for root and SlurmUser."""

    NONE = 1
    OPERATOR = 2
    ADMINISTRATOR = 3
    SUPER_USER = 4


def admin_level(cluster: Cluster, user_id: int) -> AdminLevel:
    """Return a user's administrative level."""
    if is_super_user(cluster, user_id):
        return AdminLevel.SUPER_USER
    user = cluster.registry.user_by_uid(user_id)
    return AdminLevel.NONE if user is None else AdminLevel(user.admin_level)


def is_super_user(cluster: Cluster, user_id: int) -> bool:
    """Return whether the user is root or SlurmUser, who alone may impersonate users and get the cluster key."""
    return user_id in (0, cluster.settings.slurm_user_id)


def is_administrator(cluster: Cluster, user_id: int) -> bool:
    """Return whether the user has at least Administrator level, to change nodes, partitions and the controller."""
    return admin_level(cluster, user_id) >= AdminLevel.ADMINISTRATOR


def is_operator(cluster: Cluster, user_id: int) -> bool:
    """Return whether the user has at least Operator level, to view everything and modify any job."""
    return admin_level(cluster, user_id) >= AdminLevel.OPERATOR


def is_coordinator(cluster: Cluster, user_id: int, job: Job) -> bool:
    """Return whether the user is a coordinator of the job's account."""
    user, cluster_name = cluster.registry.user_by_uid(user_id), ascii_lower(cluster.settings.cluster_name)
    return user is not None and cluster.registry.is_coordinator(user, cluster_name, job.spec.account or "")


def can_modify_job(cluster: Cluster, job: Job, user_id: int) -> bool:
    """Return whether the user is the job's owner, an operator or a coordinator of its account."""
    return job.spec.user_id == user_id or is_operator(cluster, user_id) or is_coordinator(cluster, user_id, job)


def can_act_as_owner(cluster: Cluster, user_id: int, job: Job) -> bool:
    """Return whether the user may read and write files as the job's owner."""
    return job.spec.user_id == user_id or is_super_user(cluster, user_id)
