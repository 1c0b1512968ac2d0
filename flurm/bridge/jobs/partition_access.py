"""Checks of which partitions a user may submit or move a job to, and from which hosts.

`flurm.sched.partition_access` defines the access rule and applies it again before the job starts.
"""

from flurm.bridge.context import Context
from flurm.core.effects import Rejected
from flurm.core.jobs.defaults import implicit_partition, resolve_alternate
from flurm.core.records.enums import Refusal
from flurm.core.records.nodes import Partition
from flurm.sched.partition_access import check_partition_access
from flurm.slurm import name_service
from protocol.hostlist import HostlistError, expand


def client_host(context: Context) -> str | None:
    """Return the client's host name as this controller resolves it, ignoring the name in the request."""
    address = context.peer[0]
    return name_service.resolve_host_name(address) if address else context.submit_host


def client_host_for_display(context: Context) -> str | None:
    """Return the client's host name for display only, without waiting for an unresponsive name service."""
    address = context.peer[0]
    return name_service.display_host_name(address) if address else context.submit_host


def filter_allowed_partitions(fields: dict[str, object], context: Context, user_id: int) -> Rejected | None:
    """Reduce `fields["partitions"]` to those that accept the user's jobs. Return a rejection if none does.

    Without a list, the default partition is checked. Unknown names are left for the core to reject. With
    EnforcePartLimits=ALL, the user needs access to every listed partition that accepts jobs.
    """
    partitions, requested = context.cluster.partitions, _requested_partitions(fields, context)
    errors = {
        name: _access_error(partitions[name], context, user_id) if name in partitions else None
        for name in (resolve_alternate(context.cluster, name) for name in requested)
    }
    allowed = tuple(name for name, error in errors.items() if error is None)
    denied = [code for code in errors.values() if code is not None and code is not Refusal.PARTITION_NOT_AVAIL]
    if denied and context.cluster.settings.enforce_part_limits == "ALL":
        return Rejected(denied[0])
    if errors and not allowed:
        return Rejected(next(error for error in errors.values() if error is not None))
    if fields.get("partitions"):
        fields["partitions"] = allowed
    return None


def _requested_partitions(fields: dict[str, object], context: Context) -> tuple[str, ...]:
    """Return the partitions that a job names, or else the one that it gets by default."""
    if names := fields.get("partitions"):
        return names if isinstance(names, tuple) else ()
    default = implicit_partition(context.cluster, str(fields.get("reservation") or ""))
    return (default.name,) if default else ()


def _access_error(partition: Partition, context: Context, user_id: int) -> Refusal | None:
    """Return why a partition rejects this user's job from this client, or None if it accepts it."""
    if not partition.accepts_jobs:
        return Refusal.PARTITION_NOT_AVAIL
    if partition.allow_alloc_nodes is not None and not _is_client_allowed(partition.allow_alloc_nodes, context):
        return Refusal.ACCESS_DENIED
    return check_partition_access(context.cluster, partition, user_id, name_service.groups_of)


def _is_client_allowed(hosts: str, context: Context) -> bool:
    """Return whether AllocNodes includes the client's host. Any controller's host also matches `localhost`."""
    is_local = any(ctld.host == context.peer[0] for ctld in context.config.controllers)
    return _is_in_alloc_nodes(hosts, client_host(context)) or (is_local and _is_in_alloc_nodes(hosts, "localhost"))


def _is_in_alloc_nodes(hosts: str, host: str | None) -> bool:
    """Return whether AllocNodes includes a host. None means an in-process request and always matches."""
    try:
        return host is None or hosts.upper() == "ALL" or host in expand(hosts)
    except HostlistError:
        return False
