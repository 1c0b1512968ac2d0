"""Into which partitions a job may be submitted or moved, by whom and from where.

Whether it may start there is asked again by `flurm.sched.admission`, whose rule this is as well.
"""

from __future__ import annotations

from flurm.bridge import users
from flurm.bridge.context import Context
from flurm.core.effects import Rejected
from flurm.core.jobs.defaults import open_partition, usual_partition
from flurm.core.records.enums import Refusal
from flurm.core.records.nodes import Partition
from flurm.sched.admission import closed_to
from protocol.hostlist import HostlistError, expand

__all__ = ["host_of_client", "keep_open_partitions", "shown_host_of_client"]


def host_of_client(context: Context) -> str | None:
    """The host that a request came from, as this controller calls it; not what the client says."""
    address = context.peer[0]
    return users.host_of(address) if address else context.submit_host


def shown_host_of_client(context: Context) -> str | None:
    """The same where nothing is decided by it, so that a silent name service need not be waited for."""
    address = context.peer[0]
    return users.host_soon(address) if address else context.submit_host


def keep_open_partitions(fields: dict[str, object], context: Context, user_id: int) -> Rejected | None:
    """Of the partitions that are named, or of the usual one, keep those that take jobs of this user, if there are
    any; names of none are kept, for the core to refuse. Under EnforcePartLimits=ALL he has to be let into each that
    takes jobs at all."""
    names, known = fields.get("partitions"), context.cluster.partitions
    default = None if names else usual_partition(context.cluster, str(fields.get("reservation") or ""))
    named = names if isinstance(names, tuple) and names else [default.name] if default else []
    refusals = {
        name: _why_closed(known[name], context, user_id) if name in known else None
        for name in (open_partition(context.cluster, name) for name in named)
    }
    found = tuple(name for name, refusal in refusals.items() if refusal is None)
    barred = [each for each in refusals.values() if each is not None and each is not Refusal.PARTITION_NOT_AVAIL]
    if barred and context.cluster.settings.enforce_part_limits == "ALL":
        return Rejected(barred[0])
    if refusals and not found:
        return Rejected(next(refusal for refusal in refusals.values() if refusal is not None))
    if names:
        fields["partitions"] = found
    return None


def _why_closed(partition: Partition, context: Context, user_id: int) -> Refusal | None:
    if not partition.takes_jobs:
        return Refusal.PARTITION_NOT_AVAIL
    if partition.allow_alloc_nodes is not None and not _comes_from(partition.allow_alloc_nodes, context):
        return Refusal.ACCESS_DENIED
    return closed_to(context.cluster, partition, user_id, users.groups_of)


def _comes_from(hosts: str, context: Context) -> bool:
    """Whether AllocNodes has the client's host; that of every controller is `localhost` too."""
    is_local = any(each.host == context.peer[0] for each in context.config.controllers)
    return _is_among(hosts, host_of_client(context)) or (is_local and _is_among(hosts, "localhost"))


def _is_among(hosts: str, host: str | None) -> bool:
    """Whether AllocNodes has a host; a request that came over no network came from nowhere else."""
    try:
        return host is None or hosts.upper() == "ALL" or host in expand(hosts)
    except HostlistError:
        return False
