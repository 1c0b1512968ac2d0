"""What applying a command gives: the new cluster, the answer, the effects."""

from enum import IntEnum
from typing import NamedTuple

from flurm.core.effects import Done, Effect, Rejected, Reply
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job


class Outcome(NamedTuple):
    """Result of one command."""

    cluster: Cluster
    reply: Reply = Done()
    effects: tuple[Effect, ...] = ()


def rejected(cluster: Cluster, code: Refusal, text: str | None = None) -> Outcome:
    """An outcome that changes nothing."""
    return Outcome(cluster, Rejected(code, text))


class AdminLevel(IntEnum):
    """What the registry makes of a user (sacctmgr(1)); root and SlurmUser are above it."""

    NONE = 1
    OPERATOR = 2
    ADMINISTRATOR = 3
    SUPER_USER = 4


def admin_level(cluster: Cluster, user_id: int) -> AdminLevel:
    """The level of a user."""
    if is_super_user(cluster, user_id):
        return AdminLevel.SUPER_USER
    user = cluster.registry.user_with(user_id)
    return AdminLevel.NONE if user is None else AdminLevel(user.admin_level)


def is_super_user(cluster: Cluster, user_id: int) -> bool:
    """Whether he is root or SlurmUser: only they may act in the name of others, and have the cluster's key."""
    return user_id in (0, cluster.settings.slurm_user_id)


def is_administrator(cluster: Cluster, user_id: int) -> bool:
    """Whether he may change nodes, partitions and the controller."""
    return admin_level(cluster, user_id) >= AdminLevel.ADMINISTRATOR


def is_operator(cluster: Cluster, user_id: int) -> bool:
    """Whether he may see everything, and change everybody's jobs."""
    return admin_level(cluster, user_id) >= AdminLevel.OPERATOR


def is_coordinator(cluster: Cluster, user_id: int, job: Job) -> bool:
    """Whether he looks after the account of a job."""
    user, here = cluster.registry.user_with(user_id), lowered(cluster.settings.cluster_name)
    return user is not None and cluster.registry.coordinates(user, here, job.spec.account or "")


def may_touch(cluster: Cluster, job: Job, user_id: int) -> bool:
    """Whether a user may change a job: its owner, operators, and coordinators of its account."""
    return job.spec.user_id == user_id or is_operator(cluster, user_id) or is_coordinator(cluster, user_id, job)


def may_act_as(cluster: Cluster, user_id: int, job: Job) -> bool:
    """Whether he may have files read and written as the job's owner."""
    return job.spec.user_id == user_id or is_super_user(cluster, user_id)
