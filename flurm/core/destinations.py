"""The rules for users' notification destinations. `flurm.controller.notifications` delivers to them."""

from flurm.core.commands import AddDestination, ProbeDestination, RecordDelivery, RemoveDestination
from flurm.core.outcome import Outcome, is_administrator, rejected
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.notifications import DeliveryStatus, Destination
from flurm.util.user_names import is_same_user

MAX_PER_USER = 10


def owned_by(cluster: Cluster, user_id: int, user_name: str | None) -> tuple[Destination, ...]:
    """Return a user's destinations, without those of an earlier user with the same uid."""
    return tuple(item for item in cluster.destinations.get(user_id, ()) if is_same_user(item.user_name, user_name))


def find(cluster: Cluster, user_id: int, name: str) -> Destination | None:
    """Return a user's destination, or None if there is none of this name."""
    return next((item for item in cluster.destinations.get(user_id, ()) if item.name == name), None)


def describe_unknown(name: str) -> str:
    """Return the error message for a destination that does not exist."""
    return f"there is no notification destination named {name}; `flurm notify list` shows the names"


def add(cluster: Cluster, command: AddDestination) -> Outcome:
    """Store a new destination of the caller, and drop those of an earlier user with the caller's uid."""
    name, existing = command.destination.name, owned_by(cluster, command.user_id, command.destination.user_name)
    if any(item.name == name for item in existing):
        text = f"a destination named {name} exists; choose another --name, or run `flurm notify remove {name}`"
        return rejected(cluster, Refusal.INVALID_ARGUMENT, text)
    if len(existing) >= MAX_PER_USER:
        text = f"a user can have {MAX_PER_USER} destinations; delete one with `flurm notify remove`"
        return rejected(cluster, Refusal.INVALID_ARGUMENT, text)
    return _store(cluster, command.user_id, (*existing, command.destination.with_(added_s=command.now_s)))


def remove(cluster: Cluster, command: RemoveDestination) -> Outcome:
    """Delete a destination for its owner or an administrator."""
    if command.owner != command.user_id and not is_administrator(cluster, command.user_id):
        return rejected(cluster, Refusal.ACCESS_DENIED, "only an administrator may remove another user's destination")
    if (old := find(cluster, command.owner, command.name)) is None:
        return rejected(cluster, Refusal.INVALID_ARGUMENT, describe_unknown(command.name))
    return _store(
        cluster, command.owner, tuple(item for item in cluster.destinations[command.owner] if item is not old)
    )


def probe(cluster: Cluster, command: ProbeDestination) -> Outcome:
    """Accept a request for a test message, which the controllers derive from the command itself."""
    if find(cluster, command.user_id, command.name) is None:
        return rejected(cluster, Refusal.INVALID_ARGUMENT, describe_unknown(command.name))
    return Outcome(cluster)


def record_delivery(cluster: Cluster, command: RecordDelivery) -> Outcome:
    """Store the result of an attempt to deliver, unless the destination has been removed or replaced meanwhile."""
    old = find(cluster, command.owner, command.name)
    if old is None or old.added_s != command.added_s:
        return Outcome(cluster)
    position = command.position or old.status.position
    new = old.with_(status=DeliveryStatus(old.status.attempts + 1, command.now_s, command.error, position))
    return _store(
        cluster, command.owner, tuple(new if item is old else item for item in cluster.destinations[command.owner])
    )


def _store(cluster: Cluster, user_id: int, destinations: tuple[Destination, ...]) -> Outcome:
    table = cluster.destinations.set(user_id, destinations) if destinations else cluster.destinations.delete(user_id)
    return Outcome(cluster.with_(destinations=table))
