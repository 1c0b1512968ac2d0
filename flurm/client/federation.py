"""The federated view: queries to all members of a federation, merged as if from one cluster."""

import sys
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from flurm.client.cluster_selection import federation_members, fetch_federation
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.jobs import is_finished
from flurm.core.records.name_case import ascii_lower
from protocol.constants import NO_VAL, JobStateFlag, MessageType, ShowFlag
from protocol.dbd_constants import FEDERATION_STATE_BASE, FederationState
from protocol.errno import Errno
from protocol.messages.accounting import DbCluster
from protocol.messages.common import SelectedStep
from protocol.messages.job_info import JobIdRequest, JobInfo, JobInfoResponse

_DRAIN, _REMOVE = 16, 32
_ACTIVE, _INACTIVE = FederationState.ACTIVE, FederationState.INACTIVE
STATES = {
    "NA": 0,
    "ACTIVE": _ACTIVE,
    "INACTIVE": _INACTIVE,
    "DRAIN": _ACTIVE | _DRAIN,
    "DRAINED": _INACTIVE | _DRAIN,
    "DRAIN+REMOVE": _ACTIVE | _DRAIN | _REMOVE,
    "DRAINED+REMOVE": _INACTIVE | _DRAIN | _REMOVE,
}


def is_federated(job_id: int) -> bool:
    """Return whether the job ID contains a federation cluster ID."""
    return job_id >> 26 > 0


def format_federation_state(state: int) -> str:
    """Return the name of a cluster's federation state."""
    base_state = state if state & _DRAIN else state & FEDERATION_STATE_BASE
    return next((name for name, value in STATES.items() if value == base_state), "?")


def query_members[T](
    members: Sequence[ControllerClient], load: Callable[[ControllerClient], T]
) -> list[tuple[ControllerClient, T]]:
    """Call `load` on all federation members concurrently and return (member, result) pairs.

    Members that fail are omitted, and reported on stderr unless the error is an invalid job ID. Raises RpcError if all
    fail.
    """
    if len(members) == 1:
        return [(members[0], load(members[0]))]
    from flurm.util.threads import create_thread_pool

    def load_or_error(member: ControllerClient) -> T | RpcError:
        """Query one federation member, returning an RpcError instead of raising it."""
        try:
            return load(member)
        except RpcError as error:
            return error

    with create_thread_pool("queries federation clusters", len(members)) as executor:
        responses = list(zip(members, executor.map(load_or_error, members), strict=True))
    failures = [(member, response) for member, response in responses if isinstance(response, RpcError)]
    if len(failures) == len(responses):
        raise failures[0][1]
    for member, error in failures:
        if error.number != Errno.ESLURM_INVALID_JOB_ID:
            print(f"error: omitting cluster {member.cluster} from the output: {error}", file=sys.stderr)
    return [(member, response) for member, response in responses if not isinstance(response, RpcError)]


def load_federated_jobs(
    members: Sequence[ControllerClient], load: Callable[[ControllerClient], list[JobInfo]], *, all_copies: bool = False
) -> list[JobInfo]:
    """Load the jobs of all members, keeping the first unrevoked copy of each unless `all_copies` is set.

    Jobs that a sibling had before it joined the federation are omitted. Raises RpcError.
    """
    responses = query_members(members, load)
    if len(members) == 1:
        return responses[0][1]
    copies = [
        record for client, jobs in responses for record in jobs if client is members[0] or is_federated(record.job_id)
    ]
    if all_copies:
        return copies
    by_id: dict[int, JobInfo] = {}
    for record in copies:
        if record.job_id not in by_id or by_id[record.job_id].job_state & ~record.job_state & JobStateFlag.REVOKED:
            by_id[record.job_id] = record
    return list(by_id.values())


def fetch_federated_job(
    job_id: int, controller: ControllerClient, flags: int, *, is_local: bool = False, all_copies: bool = False
) -> list[JobInfo]:
    """Fetch the records of one job from whichever federation members have it. Raises RpcError."""
    members = federation_members(controller) if is_federated(job_id) and not is_local else []
    request, msg_type = JobIdRequest(job_id=job_id, show_flags=int(flags)), MessageType.REQUEST_JOB_INFO_SINGLE
    return load_federated_jobs(
        members or [controller],
        lambda client: client.fetch(JobInfoResponse, msg_type, request).jobs,
        all_copies=all_copies,
    )


def resolve_revoked_job(record: JobInfo, controller: ControllerClient) -> JobInfo:
    """Replace an origin's revoked job record with the active sibling's, labelled with that cluster.

    The origin decides whether the job has finished, because a run that has ended may be followed by another.
    """
    if not record.job_state & JobStateFlag.REVOKED:
        return record
    unrevoked = replace(record, job_state=record.job_state & ~JobStateFlag.REVOKED)
    if (sibling := find_sibling(record.fed_siblings_active_str, controller)) is None:
        return unrevoked
    try:
        copies = fetch_federated_job(record.job_id, sibling, ShowFlag.ALL, is_local=True)
    except RpcError:
        copies = []
    return replace(
        next((candidate for candidate in copies if is_finished(candidate) == is_finished(record)), unrevoked),
        cluster=sibling.cluster,
    )


def locate_job(selected: SelectedStep, controller: ControllerClient) -> tuple[int, ControllerClient]:
    """Return the raw job ID and the cluster of a job, array task or hetjob component. Raises RpcError."""
    job_id, task_and_offset = selected.step_id.job_id, (selected.array_task_id, selected.het_job_offset)
    is_whole = task_and_offset == (NO_VAL, NO_VAL)
    if is_whole and not is_federated(job_id):
        return job_id, controller
    for record in fetch_federated_job(job_id, controller, ShowFlag.ALL):
        if (
            record.job_id == job_id
            if is_whole
            else task_and_offset in ((record.array_task_id, NO_VAL), (NO_VAL, record.het_job_offset))
        ):
            return record.job_id, find_sibling(record.fed_siblings_active_str, controller) or controller
    raise RpcError(Errno.ESLURM_INVALID_JOB_ID)


def find_sibling(name: str | None, controller: ControllerClient) -> ControllerClient | None:
    """Return a client for the named federation sibling, or None if it is unknown or has no address.

    Also returns None if `name` is empty, lists several clusters or is the cluster of `controller`.
    """
    if not name or "," in name or ascii_lower(name) == ascii_lower(controller.cluster or ""):
        return None
    return next((client for client in federation_members(controller) if client.cluster == name), None)


def show_federation(controller: ControllerClient) -> int:
    """Run `scontrol show federation`, which prints nothing outside a federation."""
    try:
        federation = fetch_federation(controller)
    except RpcError as error:
        raise CommandError(f"slurm_load_federation error: {error}") from error
    local_name = ascii_lower(controller.cluster or "")
    if federation.name:
        print(f"Federation: {federation.name}")
    for cluster in sorted(
        federation.cluster_list or (), key=lambda cluster: (cluster.name != local_name, cluster.name)
    ):
        print(
            f"Self:       {_format_member(cluster)}"
            if cluster.name == local_name
            else f"Sibling:    {_format_member(cluster)} {_format_connection_state(cluster)}"
        )
    return 0


def _format_member(member: DbCluster) -> str:
    """Format a cluster's address, ID, state and features for `scontrol show federation`."""
    endpoint = f"{member.name}:{member.control_host or ''}:{member.control_port}"
    features = ",".join(sorted(filter(None, member.fed_feature_list or ())))
    return f"{endpoint} ID:{member.fed_id} FedState:{format_federation_state(member.fed_state)} Features:{features}"


def _format_connection_state(member: DbCluster) -> str:
    """Format a federation sibling's `PersistConnSend/Recv` and `Synced` fields."""
    sends, receives, synced = (
        "Yes" if flag else "No" for flag in (member.fed_send_open, member.fed_recv_open, member.fed_sync_recvd)
    )
    return f"PersistConnSend/Recv:{sends}/{receives} Synced:{synced}"
