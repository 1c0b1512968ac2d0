"""A federation as one cluster: what all of its controllers answer, put together."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import TypeVar

from msgspec.structs import replace

from flurm.client.clusters import federation_of, with_siblings
from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.jobs import is_over
from flurm.core.records.case import lowered
from protocol.constants import NO_VAL, JobStateFlag, MessageType, ShowFlag
from protocol.dbd_constants import FEDERATION_STATE_BASE, FederationState
from protocol.errno import Errno
from protocol.messages import DbCluster, JobIdRequest, JobInfo, JobInfoResponse, SelectedStep

__all__ = ["STATES", "followed", "from_all", "is_federated", "job", "jobs_of", "member", "runs", "show", "state_text"]

T = TypeVar("T")
_DRAIN, _REMOVE = 16, 32
_ACTIVE, _INACTIVE = FederationState.ACTIVE, FederationState.INACTIVE
STATES = {
    "NA": 0, "ACTIVE": _ACTIVE, "INACTIVE": _INACTIVE, "DRAIN": _ACTIVE | _DRAIN, "DRAINED": _INACTIVE | _DRAIN,
    "DRAIN+REMOVE": _ACTIVE | _DRAIN | _REMOVE, "DRAINED+REMOVE": _INACTIVE | _DRAIN | _REMOVE,
}  # fmt: skip


def is_federated(job_id: int) -> bool:
    """Whether the id has the number of a cluster in it."""
    return job_id >> 26 > 0


def state_text(state: int) -> str:
    """A cluster's state in its federation."""
    plain = state if state & _DRAIN else state & FEDERATION_STATE_BASE
    return next((word for word, number in STATES.items() if number == plain), "?")


def from_all(members: Sequence[Controller], load: Callable[[Controller], T]) -> list[tuple[Controller, T]]:
    """What each answers, asked side by side. One that does not is named and left out; raises Refused if all are."""
    if len(members) == 1:
        return [(members[0], load(members[0]))]
    from flurm.threads import pool

    def tried(member: Controller) -> T | Refused:
        try:
            return load(member)
        except Refused as error:
            return error

    with pool("queries federation clusters", len(members)) as asking:
        answers = list(zip(members, asking.map(tried, members), strict=True))
    failures = [(member, answer) for member, answer in answers if isinstance(answer, Refused)]
    if len(failures) == len(answers):
        raise failures[0][1]
    for member, error in failures:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            print(f"error: omitting cluster {member.cluster} from the output: {error}", file=sys.stderr)
    return [(member, answer) for member, answer in answers if not isinstance(answer, Refused)]


def jobs_of(
    members: Sequence[Controller], load: Callable[[Controller], list[JobInfo]], *, every_copy: bool = False
) -> list[JobInfo]:
    """The jobs of all, each once: the first copy that is not revoked. Those that a sibling had before it joined are
    its own matter. Raises Refused."""
    answers = from_all(members, load)
    if len(members) == 1:
        return answers[0][1]
    copies = [one for each, jobs in answers for one in jobs if each is members[0] or is_federated(one.job_id)]
    if every_copy:
        return copies
    chosen: dict[int, JobInfo] = {}
    for one in copies:
        if one.job_id not in chosen or chosen[one.job_id].job_state & ~one.job_state & JobStateFlag.REVOKED:
            chosen[one.job_id] = one
    return list(chosen.values())


def job(
    job_id: int, controller: Controller, flags: int, *, is_local: bool = False, every_copy: bool = False
) -> list[JobInfo]:
    """The records of one job, from wherever in the federation it is. Raises Refused."""
    members = with_siblings(controller) if is_federated(job_id) and not is_local else []
    asked, kind = JobIdRequest(job_id=job_id, show_flags=int(flags)), MessageType.REQUEST_JOB_INFO_SINGLE
    return jobs_of(
        members or [controller], lambda each: each.fetch(JobInfoResponse, kind, asked).jobs, every_copy=every_copy
    )


def followed(record: JobInfo, controller: Controller) -> JobInfo:
    """In the place of the record that an origin keeps, that of the one sibling which has the job, under its name.

    Whether the job is over is the origin's to say: a run that has ended may be followed by another.
    """
    if not record.job_state & JobStateFlag.REVOKED:
        return record
    plain = replace(record, job_state=record.job_state & ~JobStateFlag.REVOKED)
    if (there := member(record.fed_siblings_active_str, controller)) is None:
        return plain
    try:
        copies = job(record.job_id, there, ShowFlag.ALL, is_local=True)
    except Refused:
        copies = []
    return replace(next((each for each in copies if is_over(each) == is_over(record)), plain), cluster=there.cluster)


def runs(named: SelectedStep, controller: Controller) -> tuple[int, Controller]:
    """The own id of a job, a task of an array or a part of a job, and the cluster that has it. Raises Refused."""
    job_id, which = named.step_id.job_id, (named.array_task_id, named.het_job_offset)
    is_whole = which == (NO_VAL, NO_VAL)
    if is_whole and not is_federated(job_id):
        return job_id, controller
    for each in job(job_id, controller, ShowFlag.ALL):
        if (
            each.job_id == job_id
            if is_whole
            else which in ((each.array_task_id, NO_VAL), (NO_VAL, each.het_job_offset))
        ):
            return each.job_id, member(each.fed_siblings_active_str, controller) or controller
    raise Refused(Errno.ESLURM_INVALID_JOB_ID)


def member(name: str | None, controller: Controller) -> Controller | None:
    """The sibling of this name; None where there is none that has an address."""
    if not name or "," in name or lowered(name) == lowered(controller.cluster or ""):
        return None
    return next((each for each in with_siblings(controller) if each.cluster == name), None)


def show(controller: Controller) -> int:
    """`scontrol show federation`: nothing where there is none."""
    try:
        federation = federation_of(controller)
    except Refused as error:
        raise CommandError(f"slurm_load_federation error: {error}") from error
    own = lowered(controller.cluster or "")
    if federation.name:
        print(f"Federation: {federation.name}")
    for each in sorted(federation.cluster_list or (), key=lambda each: (each.name != own, each.name)):
        print(f"Self:       {_line(each)}" if each.name == own else f"Sibling:    {_line(each)} {_link(each)}")
    return 0


def _line(member: DbCluster) -> str:
    where = f"{member.name}:{member.control_host or ''}:{member.control_port}"
    features = ",".join(sorted(filter(None, member.fed_feature_list or ())))
    return f"{where} ID:{member.fed_id} FedState:{state_text(member.fed_state)} Features:{features}"


def _link(member: DbCluster) -> str:
    sends, hears, synced = ("Yes" if each else "No" for each in (member.fed_send_open, member.fed_recv_open,
                                                                 member.fed_sync_recvd))  # fmt: skip
    return f"PersistConnSend/Recv:{sends}/{hears} Synced:{synced}"
