"""Determination and verification of the user and group that a job runs as.

Both come from the caller's credential. Root and SlurmUser may submit for any user and group. Other callers are rejected
if the request names IDs that are not theirs; as in slurmctld 22.05, the user is checked first. `JobSpec.group_proven`
records that the group was verified in this way.

Jobs from an older state or from slurmctld are checked before launch instead: the user must be in the group according to
this host. Otherwise the job is requeued with an administrator hold. By releasing it, an operator approves its group.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from flurm.bridge.context import Context
from flurm.core.commands import (
    AnyCommand,
    ContinueJob,
    CreateStep,
    KillJob,
    KillJobs,
    KillStep,
    LaunchDone,
    PauseJob,
    RequeueJob,
    SuspendJob,
    TopJobs,
    UpdateJob,
    UpdateStep,
)
from flurm.core.effects import Rejected
from flurm.core.jobs.arrays import format_job_id, resolve_target, target_of
from flurm.core.jobs.targets import Target
from flurm.core.outcome import is_super_user
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.jobs import Job, JobSpec
from flurm.slurm import name_service
from flurm.util.user_names import describe_conflict
from protocol.auth.authenticator import Authenticator, UserNameConflict
from protocol.auth.identity import Identity
from protocol.constants import NO_VAL, NOBODY
from protocol.messages import JobDescription
from protocol.versions import Version

_UNKNOWN_USER_NOTE = re.compile(r"run \d+ failed to launch because uid \d+ ")


class Owner(NamedTuple):
    """The uid and gid that a job runs as."""

    uid: int
    gid: int


def requested_owner(record: JobDescription, context: Context) -> Owner:
    """Return the unverified owner in a job description, defaulting to the caller's uid and gid."""
    unset = (NO_VAL,) if context.version <= Version.V22_05 else (NO_VAL, NOBODY)
    return Owner(
        context.uid if record.user_id in unset else record.user_id,
        context.gid if record.group_id in unset else record.group_id,
    )


def authorize_owner(record: JobDescription, context: Context) -> Owner | Rejected:
    """Return the owner in a job description, or a rejection if the caller may not act as that owner."""
    owner = requested_owner(record, context)
    if is_super_user(context.cluster, context.uid):
        return owner
    if owner.uid != context.uid:
        return Rejected(Refusal.USER_ID_MISSING)
    return owner if owner.gid == context.gid else Rejected(Refusal.GROUP_ID_MISSING)


def check_targets(command: AnyCommand, context: Context) -> Rejected | None:
    """Return a rejection if a command acts on a job of another user with the caller's uid.

    The state machine compares only uids, and would take the caller for the owner.
    """
    match command:
        case KillJobs() | TopJobs():
            job_ids = [target.job_id for target in command.targets]
        case KillJob() | RequeueJob() | SuspendJob() | UpdateJob() | PauseJob() | ContinueJob():
            job_ids = [command.target.job_id]
        case CreateStep() | KillStep() | UpdateStep():
            job_ids = [command.job_id]
        case _:
            return None
    for job_id in job_ids:
        job = _any_record(context.cluster, job_id)
        if job is not None and context.shares_uid_with_owner(job):
            text = describe_conflict(context.uid, context.caller_name, job.spec.user_name, f"in job {job_id}")
            return Rejected(Refusal.ACCESS_DENIED, text)
    return None


def _any_record(cluster: Cluster, job_id: int) -> Job | None:
    """Return the job with this ID, or a task of the array whose first record has been purged."""
    return cluster.jobs.get(job_id) or next(iter(resolve_target(cluster, Target(job_id))), None)


def check_job_user(spec: JobSpec, authority: Authenticator) -> str | None:
    """Return why a job may not run, if its uid has become another user's since it was submitted."""
    try:
        authority.check_user_name(Identity(spec.user_id, spec.group_id, name=spec.user_name))
    except UserNameConflict as conflict:
        return str(conflict)
    return None


def check_job_group(spec: JobSpec, cluster: Cluster) -> str | None:
    """Return why a job may not run with its gid, or None if it may.

    Unless the gid was already verified or the user is root or SlurmUser, this host must list the user in that group.
    """
    if spec.group_proven or is_super_user(cluster, spec.user_id):
        return None
    if name_service.has_group(spec.user_id, spec.group_id):
        return None
    user, group = name_service.user_name(spec.user_id), name_service.group_name(spec.group_id)
    return f"{user or spec.user_id} is not in the group {group or spec.group_id} on this host"


def with_unverified_group(spec: JobSpec) -> JobSpec:
    """Return a job's spec marked so that an operator's release approves the gid that it runs with."""
    return spec.with_(group_proven=False)


def group_approval_changes(jobs: Iterable[Job]) -> dict[str, object]:
    """Return the spec changes that approve an unverified group when an operator releases a job or array."""
    return {"group_proven": True} if any(job.spec.group_proven is False for job in jobs) else {}


def hold_for_unverified_group(job: Job, reason: str, now_s: int) -> tuple[LaunchDone, UpdateJob]:
    """Return the commands that requeue a job about to launch and hold it until its group is approved."""
    return _requeue_held(job, reason, "lets it run with that group", now_s, group_proven=False)


def hold_for_unknown_user(job: Job, reason: str, now_s: int) -> tuple[LaunchDone, UpdateJob]:
    """Return the commands that requeue and hold a job whose user the controller cannot resolve."""
    return _requeue_held(job, reason, "retries the launch", now_s)


def note_unknown_user(job: Job, node: str, now_s: int, conflict: str | None = None) -> UpdateJob:
    """Return the command that records in a job's AdminComment that a node has refused its user.

    `conflict` is the node's explanation if the uid is another user's there. The note replaces that of an earlier run,
    and any other text is kept.
    """
    cause = conflict or (
        f"uid {job.spec.user_id} is unknown on {node} "
        "(create the user with the same UID on all hosts, and run the node daemon as root)"
    )
    note = f"run {job.restarts + 1} failed to launch because {cause}"
    others = [
        part for part in (job.spec.admin_comment or "").split("; ") if part and not _UNKNOWN_USER_NOTE.match(part)
    ]
    changes: dict[str, object] = {"admin_comment": "; ".join([*others, note])}
    return UpdateJob(now_s=now_s, user_id=0, target=target_of(job), spec_changes=changes)


def _requeue_held(job: Job, reason: str, advice: str, now_s: int, **changes: object) -> tuple[LaunchDone, UpdateJob]:
    """Return the commands that fail a job's launch, hold it and explain why in its AdminComment.

    `advice` says what `scontrol release` will do. `changes` are further `JobSpec` fields to set.
    """
    text = f"{reason}: `scontrol release {format_job_id(job)}` {advice}"
    comment = job.spec.admin_comment or ""
    if text not in comment:
        comment = f"{comment}; {text}" if comment else text
    return (
        LaunchDone(now_s=now_s, job_id=job.id, restarts=job.restarts, error=reason),
        UpdateJob(
            now_s=now_s, user_id=0, target=target_of(job), priority=0, hold_kind="admin",
            spec_changes={**changes, "admin_comment": comment},
        ),
    )  # fmt: skip
