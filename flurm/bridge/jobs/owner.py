"""Whose a job is: the user and the group that it runs as.

Both come from the credential of whoever asks. What the request names beside it counts where root or SlurmUser asks,
who may submit for anybody; all others are refused what is not theirs, as slurmctld 22.05 does it: the user first, then
the group. So the group is proven, and `JobSpec.group_proven` says so.

Other jobs, from an older state or from a slurmctld, are looked at before they are launched: their group has to be one
that this host's database gives their user. Else they go back to the queue, held by the administrator; an operator who
releases such a job vouches for its group.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from flurm.bridge import users
from flurm.bridge.context import Context
from flurm.core.commands import LaunchDone, UpdateJob
from flurm.core.effects import Rejected
from flurm.core.jobs.arrays import label, target_of
from flurm.core.outcome import is_super_user
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job, JobSpec
from protocol.constants import NO_VAL, NOBODY
from protocol.messages import JobDescription
from protocol.versions import Version

__all__ = [
    "Owner",
    "doubt",
    "doubted",
    "held_for_its_group",
    "hold_for_unknown_user",
    "named",
    "owner_of",
    "vouched_for",
]


class Owner(NamedTuple):
    """Numbers of a user and a group."""

    uid: int
    gid: int


def named(record: JobDescription, context: Context) -> Owner:
    """Whom a description is for by its own words; whoever asks, where it leaves that open."""
    open_ = (NO_VAL,) if context.version <= Version.V22_05 else (NO_VAL, NOBODY)
    return Owner(
        context.uid if record.user_id in open_ else record.user_id,
        context.gid if record.group_id in open_ else record.group_id,
    )


def owner_of(record: JobDescription, context: Context) -> Owner | Rejected:
    """Whom a description is for, refused where whoever asks may not speak for them."""
    owner = named(record, context)
    if is_super_user(context.cluster, context.uid):
        return owner
    if owner.uid != context.uid:
        return Rejected(Refusal.USER_ID_MISSING)
    return owner if owner.gid == context.gid else Rejected(Refusal.GROUP_ID_MISSING)


def doubt(spec: JobSpec, cluster: Cluster) -> str | None:
    """What speaks against running a job with its group; None where nothing does."""
    if spec.group_proven or is_super_user(cluster, spec.user_id):
        return None
    if users.has_group(spec.user_id, spec.group_id):
        return None
    user, group = users.user_name(spec.user_id), users.group_name(spec.group_id)
    return f"{user or spec.user_id} is not in the group {group or spec.group_id} on this host"


def doubted(spec: JobSpec) -> JobSpec:
    """The same, of a job that is held until an operator has vouched for its group."""
    return spec.with_(group_proven=False)


def vouched_for(jobs: Iterable[Job]) -> dict[str, object]:
    """What changes in the spec of jobs, the records of one array or a single one, when an operator releases them."""
    return {"group_proven": True} if any(job.spec.group_proven is False for job in jobs) else {}


def held_for_its_group(job: Job, why: str, now_s: int) -> tuple[LaunchDone, UpdateJob]:
    """What puts a job that was about to be launched back in the queue, held until an operator vouches for its group."""
    return _requeue_held(job, why, "lets it run with that group", now_s, group_proven=False)


def hold_for_unknown_user(job: Job, why: str, now_s: int) -> tuple[LaunchDone, UpdateJob]:
    """Return the commands that requeue and hold a job whose user the controller cannot resolve."""
    return _requeue_held(job, why, "retries the launch", now_s)


def _requeue_held(job: Job, why: str, advice: str, now_s: int, **changes: object) -> tuple[LaunchDone, UpdateJob]:
    text = f"{why}: `scontrol release {label(job)}` {advice}"
    comment = job.spec.admin_comment or ""
    if text not in comment:
        comment = f"{comment}; {text}" if comment else text
    return (
        LaunchDone(now_s=now_s, job_id=job.id, restarts=job.restarts, error=why),
        UpdateJob(
            now_s=now_s, user_id=0, target=target_of(job), priority=0, hold_kind="admin",
            spec_changes={**changes, "admin_comment": comment},
        ),
    )  # fmt: skip
