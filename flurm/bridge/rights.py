"""Who may do what and see what: the rights that requests have, PrivateData, and who may use a partition.

Root and SlurmUser may do anything, all others what Slurm lets them with their own jobs; the registry makes some of them
coordinators, operators or administrators (`flurm.core.outcome`).
Numbers of refusals are those that slurmctld 22.05 was seen to give.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from functools import cache, partial
from typing import NamedTuple

from flurm.bridge import users
from flurm.bridge.context import Context
from flurm.bridge.jobs.mcs import has_label
from flurm.bridge.shown.nodes import hidden_nodes
from flurm.bridge.shown.which_jobs import unhidden
from flurm.core.around.triggers import may_set
from flurm.core.effects import Rejected
from flurm.core.outcome import is_administrator, is_coordinator, is_operator, is_super_user
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job
from flurm.sched.admission import has_allowed_group
from protocol.constants import PrivateData, ShowFlag

__all__ = [
    "ADDRESSES_SEEN",
    "ADMINS",
    "ADMINS_13",
    "ALLOWED",
    "ANYBODY",
    "CLIENTS",
    "COORDINATORS",
    "DAEMONS",
    "HIMSELF",
    "JOBS_SEEN",
    "NODES_SEEN",
    "OPERATORS",
    "OPERATORS_2002",
    "OWNER",
    "OWNER_ALONE",
    "PARTITIONS_SEEN",
    "RESERVATIONS_SEEN",
    "RESERVERS",
    "STRANGER",
    "Right",
    "Who",
    "closed_by_group",
    "closed_partitions",
    "hides",
    "in_words",
    "is_daemon",
    "listed_jobs",
    "may_see_job",
    "refusal",
    "sees_jobs_by_label",
    "shown",
    "unlisted_nodes",
]

STRANGER = 0xFFFFFFFF
"""The uid of a web visitor who is not logged in. No user or group has it."""


class Who(StrEnum):
    """Whom a request is for."""

    ANYBODY = "any user"
    OWNER = "the job's owner, operators"
    OWNER_ALONE = "the job's owner"
    HIMSELF = "users for themselves; root and SlurmUser for any user"
    RESERVERS = "operators; also the reservation's users if USER_DELETE or user_resv_delete is set"
    COORDINATORS = "operators; coordinators of the job's account"
    OPERATORS = "operators"
    ADMINISTRATORS = "administrators"
    DAEMONS = "node daemons (root, SlurmUser)"
    CLIENTS = "any user; only root and SlurmUser receive node daemon files and change notifications"
    ALLOWED = "root and SlurmUser; any user if allow_user_triggers is set"


class Right(NamedTuple):
    """Who may send a request, what all others are told, and which word of PrivateData keeps it from them."""

    who: Who
    refusal: Refusal | None = None
    private: PrivateData = PrivateData(0)


ANYBODY = Right(Who.ANYBODY)
OWNER = Right(Who.OWNER)
OWNER_ALONE = Right(Who.OWNER_ALONE)
HIMSELF = Right(Who.HIMSELF)
RESERVERS = Right(Who.RESERVERS)
CLIENTS = Right(Who.CLIENTS)
ALLOWED = Right(Who.ALLOWED, Refusal.ACCESS_DENIED)
COORDINATORS = Right(Who.COORDINATORS, Refusal.ACCESS_DENIED)
DAEMONS = Right(Who.DAEMONS, Refusal.USER_ID_MISSING)
OPERATORS = Right(Who.OPERATORS, Refusal.USER_ID_MISSING)
ADMINS = Right(Who.ADMINISTRATORS, Refusal.USER_ID_MISSING)
ADMINS_13 = Right(Who.ADMINISTRATORS, Refusal.PERMISSION)
OPERATORS_2002 = Right(Who.OPERATORS, Refusal.ACCESS_DENIED)
"""Slurm's controllers refuse the same with one of three numbers."""
JOBS_SEEN = Right(Who.ANYBODY, private=PrivateData.JOBS)
"""Others' jobs are hidden one by one."""
RESERVATIONS_SEEN = Right(Who.ANYBODY, private=PrivateData.RESERVATIONS)
ADDRESSES_SEEN = Right(Who.ANYBODY, private=PrivateData.NODES)
"""His own nodes are those on which he has a job."""
NODES_SEEN = Right(Who.ANYBODY, Refusal.ACCESS_DENIED, PrivateData.NODES)
PARTITIONS_SEEN = Right(Who.ANYBODY, Refusal.ACCESS_DENIED, PrivateData.PARTITIONS)


def refusal(right: Right, context: Context) -> Rejected | None:
    """What whoever asks is told where his request is turned down whatever it says; None where it is looked at."""
    return None if right.refusal is None or _may(right, context) else Rejected(right.refusal)


def _may(right: Right, context: Context) -> bool:
    match right.who:
        case Who.COORDINATORS:
            he = context.cluster.registry.user_with(context.uid)
            return bool(he and he.coordinates) or is_operator(context.cluster, context.uid)
        case Who.OPERATORS:
            return is_operator(context.cluster, context.uid)
        case Who.ADMINISTRATORS:
            return is_administrator(context.cluster, context.uid)
        case Who.DAEMONS:
            return is_daemon(context)
        case Who.ALLOWED:
            return may_set(context.cluster, context.uid)
    return not (right.private and hides(context, right.private))


def in_words(right: Right) -> str:
    """A right for people."""
    if not right.private:
        return right.who
    word = (right.private.name or "").lower()
    return f"{right.who}; with PrivateData={word}, {'only operators' if right.refusal else 'users see only their own'}"


def is_daemon(context: Context) -> bool:
    """Whether whoever asks may be a daemon of the cluster: root or SlurmUser."""
    return is_super_user(context.cluster, context.uid)


def hides(context: Context, word: PrivateData) -> bool:
    """Whether PrivateData keeps this from whoever asks."""
    return (word.name or "").lower() in context.config.private_data and not is_operator(context.cluster, context.uid)


def may_see_job(context: Context, job: Job) -> bool:
    """Whether PrivateData=jobs lets whoever asks see this job."""
    is_his = job.spec.user_id == context.uid or is_coordinator(context.cluster, context.uid, job)
    return is_his or not hides(context, PrivateData.JOBS) or _may_see_label(context, job.spec.mcs_label)


def sees_jobs_by_label(context: Context) -> bool:
    """Return whether MCSParameters=privatedata lets the caller see other users' jobs despite PrivateData=jobs."""
    mcs = context.cluster.settings.mcs
    return mcs is not None and mcs.private_data and context.uid != STRANGER


def _may_see_label(context: Context, label: str | None) -> bool:
    """As in Slurm, every user sees the jobs that have no label."""
    return sees_jobs_by_label(context) and (not label or has_label(context.cluster, context.uid, label))


def shown(context: Context, show_flags: int) -> int:
    """A request's show flags; operators are shown what is hidden even where they do not ask for it."""
    return show_flags | ShowFlag.ALL if is_operator(context.cluster, context.uid) else show_flags


def listed_jobs(context: Context, jobs: Iterable[Job], show_flags: int = 0) -> Iterable[Job]:
    """Those jobs that a listing has: none that PrivateData keeps from whoever asks, and, unless he asks for all, none
    of which all partitions are hidden, or closed to him."""
    cluster, uid = context.cluster, context.uid
    if hides(context, PrivateData.JOBS):
        may_see_label = cache(partial(_may_see_label, context))
        jobs = (
            job
            for job in jobs
            if job.spec.user_id == uid or may_see_label(job.spec.mcs_label) or is_coordinator(cluster, uid, job)
        )
    return unhidden(cluster, jobs, shown(context, show_flags), closed_partitions(context))


def unlisted_nodes(context: Context, show_flags: int = 0) -> int:
    """Mask of the nodes that a listing leaves out for whoever asks: all, or those of partitions that it leaves out."""
    if hides(context, PrivateData.NODES):
        return (1 << len(context.cluster.node_order)) - 1
    return hidden_nodes(context.cluster, shown(context, show_flags), closed_partitions(context))


def closed_by_group(cluster: Cluster, user_id: int) -> frozenset[str]:
    """The names of partitions whose AllowGroups keeps a user from seeing and using them."""
    limited = [each for each in cluster.partitions.values() if each.allow_groups is not None]
    if not limited or is_super_user(cluster, user_id):
        return frozenset()
    named = {name for each in limited for name in (each.allow_groups or "").split(",")}
    his = users.groups_of(user_id).intersection(sorted(named))  # all at once, as that may be slow
    return frozenset(each.name for each in limited if not has_allowed_group(cluster, each, user_id, lambda _: his))


def closed_partitions(context: Context) -> frozenset[str]:
    """The names of partitions whose groups whoever asks is not in."""
    return closed_by_group(context.cluster, context.uid)
