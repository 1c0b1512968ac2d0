"""Selection of a command's clusters: the local one, `-M NAMES`, SLURM_CLUSTERS or the federation.

The accounting daemon supplies the controller addresses of other clusters, and a controller supplies those of its
siblings.
"""

import contextlib
import os
import re
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

import protocol.messages.dbd_cond as dbd_cond
from flurm.client import caller
from flurm.client.errors import CommandError, RpcError
from flurm.core.records.name_case import ascii_lower
from protocol.constants import SELECT_CONS_TRES, MessageType
from protocol.messages.accounting import DbCluster, DbFederation
from protocol.messages.job_submit import JobDescription, WillRunResponse
from protocol.versions import OLDEST, Version

if TYPE_CHECKING:
    from flurm.client.connection import ControllerClient


ControllerFactory = Callable[[], "ControllerClient"]
Options = Mapping[str, str | None]
_CLUSTERS_ENV_VAR = "SLURM_CLUSTERS"


def requested_clusters(program: str, options: Options, local: ControllerFactory) -> list[ControllerClient]:
    """Return clients for the registered clusters named by `-M` or SLURM_CLUSTERS, or [] if neither is set.

    Raises CommandError.
    """
    if options.get("clusters") == "":  # An unset shell variable must not select the local cluster.
        raise CommandError(f"{program}: error: --clusters requires at least one cluster name")
    text = options.get("clusters") or os.environ.get(_CLUSTERS_ENV_VAR)
    if not text:
        return []
    from flurm.config.accounting import accounting_backend

    # Without accounting only the local cluster is known, and naming it has no effect.
    if local().config.accounting_storage_type is None or accounting_backend(local().config) == "nobody":
        if other := first_remote_name(text, local()):
            raise _unreachable_error(program, other, bool(options.get("clusters")))
        return []
    clients = [local().for_cluster(record) for record in _fetch_registered_clusters(program, text, local())]
    if not clients:
        raise _unreachable_error(program, text, bool(options.get("clusters")))
    return clients


def single_cluster(program: str, options: Options, local: ControllerFactory) -> ControllerFactory:
    """Return a client factory for the requested or local cluster. Raises CommandError if several are named."""
    clients = requested_clusters(program, options, local)
    if clients[1:]:
        raise CommandError(f"{program}: fatal: Only one cluster can be used at a time with {program}")
    return (lambda: clients[0]) if clients else local


def show_each_cluster(
    clients: Sequence[ControllerClient], show: Callable[[ControllerClient], object], *, header: bool = True
) -> int:
    """Call `show` for each cluster under a header, continuing after errors, and return the exit status."""
    status = 0
    for index, client in enumerate(clients):
        if header:
            gap = "\n" if index else ""
            print(f"{gap}CLUSTER: {client.cluster}", flush=True)
        try:
            show(client)
        except CommandError as error:
            print(error, file=sys.stderr)
            status = max(status, error.status)
    return status


def show_listing(program: str, options: Options, local: ControllerFactory, show: Callable[..., None]) -> int:
    """Print the listing of squeue or sinfo for the selected clusters, and return the exit status.

    `show` gets a cluster's client, and `is_named=True` if `-M` chose it. With `--iterate`, this repeats forever.
    """
    if (period_s := options.get("iterate")) is not None:
        caller.prepare_long_wait()
    while True:
        if clients := requested_clusters(program, options, local):
            header = not any(name in options for name in ("noheader", "json", "yaml"))
            status = show_each_cluster(clients, partial(show, is_named=True), header=header)
        else:
            show(local())
            status = 0
        if period_s is None:
            return status
        print(flush=True)
        time.sleep(int(period_s))


def choose_cluster(
    program: str, clients: Sequence[ControllerClient], jobs: Sequence[JobDescription], local: ControllerFactory
) -> ControllerClient:
    """Choose the cluster on which all components of a job would start first.

    Ties go to fewer preemptions, then to the local cluster. Also sets each component's `clusters`, which keeps a
    federated job within the given clusters. Raises CommandError.
    """
    for job in jobs:
        job.clusters = ",".join(client.cluster or "" for client in clients) or None
    return _earliest_start_cluster(program, clients, jobs) if clients[1:] else clients[0] if clients else local()


def earliest_start_sibling(chosen: ControllerClient, job: JobDescription) -> ControllerClient:
    """Return the eligible federation member that would start the job first, for --test-only.

    Returns `chosen` for a job array, and also if no member can run the job, so that it reports the reason.
    """
    names = job.clusters.split(",") if job.clusters else None
    members = (
        []
        if job.array_inx
        else [client for client in federation_members(chosen) if not names or client.cluster in names]
    )
    estimates = []
    for client in members if members[1:] else ():
        with contextlib.suppress(RpcError):
            estimates.append((client.fetch(WillRunResponse, MessageType.REQUEST_JOB_WILL_RUN, job).start_time, client))
    return min(estimates, key=lambda estimate: estimate[0])[1] if estimates else chosen


def format_working_cluster(controller: ControllerClient) -> str:
    """Return the SLURM_WORKING_CLUSTER value that directs srun in an allocation to this cluster."""
    (host, port), version = controller.addresses[0], getattr(controller, "version", None) or OLDEST
    address = f"{controller.cluster}:{host}:{port}:{version:d}"
    return f"{address}:{SELECT_CONS_TRES}" if version < Version.V23_11 else address


def allocation_cluster(options: Options, local: ControllerFactory) -> ControllerClient:
    """Return a client for the cluster of the allocation in which srun runs. Raises CommandError."""
    if options.get("clusters"):
        return single_cluster("srun", options, local)()
    match = re.fullmatch(
        r"([^:]+):\[?(.+?)\]?:(\d{1,5}):\d{4,5}(?::\d{1,3})?", os.environ.get("SLURM_WORKING_CLUSTER", "")
    )
    if match is None:
        return local()
    return local().for_cluster(DbCluster(name=match[1], control_host=match[2], control_port=int(match[3])))


def wants_federation(program: str, options: Options, controller: ControllerClient) -> bool:
    """Return whether options, the environment or FederationParameters request the federated view.

    The variables are named after the command, such as SQUEUE_FEDERATION.
    """
    scopes = {scope for scope in ("local", "federation", "sibling") if scope in options}
    scopes = scopes or {
        scope for scope in ("local", "federation", "sibling") if f"{program}_{scope}".upper() in os.environ
    }
    if "local" in scopes or options.get("clusters") or os.environ.get(_CLUSTERS_ENV_VAR):
        return False
    return bool(scopes) or "fed_display" in (controller.config.federation_parameters or "").lower()


def fetch_federation(controller: ControllerClient) -> DbFederation:
    """Fetch the cluster's federation record, which has no name if it is not federated. Raises RpcError."""
    return controller.fetch(DbFederation, MessageType.REQUEST_FED_INFO)


def federation_members(controller: ControllerClient) -> list[ControllerClient]:
    """Return clients for the cluster and then its siblings with an address, or [] if it is not federated."""
    try:
        members = fetch_federation(controller).cluster_list or []
    except RpcError:  # The next request will report the error.
        return []
    local_name = ascii_lower(controller.cluster or "")
    members.sort(key=lambda member: (member.name != local_name, member.name))
    return [controller.for_cluster(member) for member in members if member.name == local_name or member.control_port]


def lookup_registered_addresses(controller: ControllerClient) -> list[tuple[str, int]]:
    """Return the cluster's controller addresses from the accounting daemon, or [] if they are unavailable."""
    try:
        records = _fetch_registered_clusters("flurm", controller.cluster or "", controller)
    except CommandError:
        return []
    return [(record.control_host or "", record.control_port) for record in records]


def first_remote_name(option_value: str | None, local: ControllerClient) -> str | None:
    """Return the first non-local cluster named by `-M` or SLURM_CLUSTERS, or None."""
    names = (option_value or os.environ.get(_CLUSTERS_ENV_VAR) or "").split(",")
    return next((name for name in names if name and local.cluster and name not in (local.cluster, "all")), None)


def _earliest_start_cluster(
    program: str, clients: Sequence[ControllerClient], jobs: Sequence[JobDescription]
) -> ControllerClient:
    """Return the cluster that would start the jobs first, querying only one member per federation."""
    estimates, federations, failure = [], set[str](), None
    for client in (client for client in clients if client.federation not in federations):
        try:
            responses = [client.fetch(WillRunResponse, MessageType.REQUEST_JOB_WILL_RUN, job) for job in jobs]
        except RpcError as error:
            print(f"{program}: error: Problem with submit to cluster {client.cluster}: {error}", file=sys.stderr)
            failure = error
            continue
        federations |= {client.federation} if client.federation else set()
        preempted = sum(len(response.preemptee_job_id or ()) for response in responses)
        estimates.append(((max(response.start_time for response in responses), preempted, client.is_remote), client))
    if not estimates:
        raise CommandError(
            f"{program}: error: Can't run on any of the specified "
            f"clusters\n{_DATABASE_ERROR_FORMAT.format(program, failure)}"
        )
    return min(estimates, key=lambda estimate: estimate[0])[1]


def _fetch_registered_clusters(program: str, text: str, local: ControllerClient) -> list[DbCluster]:
    """Fetch the accounting records of the clusters in `text`, a comma-separated list or `all`.

    Unknown names are reported on stderr. Clusters without a registered controller are omitted.
    """
    from flurm.client.accounting.connection import open_accounting, split_commas
    from protocol.constants import DbdMessageType

    names = [] if "all" in split_commas(ascii_lower(text)) else split_commas(ascii_lower(text))
    with open_accounting(program, local) as session:
        records = session.fetch_items(
            DbdMessageType.DBD_GET_CLUSTERS, dbd_cond.DbClusterCond(cluster_list=[*names] or None)
        )
    for name in (name for name in names if all(record.name != name for record in records)):
        print(f"{program}: error: No cluster '{name}' known by database.", file=sys.stderr)
    return [record for record in records if record.control_port]


def _unreachable_error(program: str, text: str, is_option: bool) -> CommandError:
    """Build the error for cluster names in `text` that are unknown or cannot be reached.

    `is_option` says that they came from the command line rather than from SLURM_CLUSTERS.
    """
    return CommandError(
        f"{program}: error: '{text}' can't be reached now, or it is an invalid entry for "
        f"{'--cluster' if is_option else _CLUSTERS_ENV_VAR}.  Use 'sacctmgr list clusters' to see available clusters."
    )


_DATABASE_ERROR_FORMAT = (
    "{}: error: There is a problem talking to the database: {}.  Only local cluster communication is available, "
    "remove --cluster from your command line or contact your admin to resolve the problem."
)
"""Slurm prints this message even though the database is not at fault."""
