"""scontrol create, update and delete of reservations. A new one is an empty one that is changed."""

from flurm.core import rejection_texts
from flurm.core.commands import Reserve, Unreserve
from flurm.core.effects import Done, Reserved
from flurm.core.jobs.accounts import are_demanded
from flurm.core.jobs.defaults import default_partition
from flurm.core.nodes.partitions import SIGNS, edited_nodes, resolve_nodes
from flurm.core.outcome import Outcome, is_operator, rejected
from flurm.core.places import features
from flurm.core.policy.terms import qos_named
from flurm.core.records.case import lowered
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.reservations import PERIODS_S, PURGE_AFTER_S, Reservation, Wish
from flurm.core.reservations import choosing, upkeep
from flurm.core.reservations.access import admits, gres_of, jobs_in, nodes_of

MOST = 10_000
LATE_S = 600
"""A start may lie so far in the past."""
_REPLACED = "REPLACE or REPLACE_DOWN flags should be used with the NodeCnt reservation option; do not specify Nodes"
_FLOATS = "Reservation request has mutually exclusive flags. Repeating floating reservations are not supported."
_BAD_NAMES = {
    "users": Refusal.USER_ID_MISSING, "groups": Refusal.GROUP_ID_MISSING, "accounts": Refusal.INVALID_ACCOUNT,
    "qos": Refusal.INVALID_QOS, "allowed_partitions": Refusal.INVALID_PARTITION_NAME,
}  # fmt: skip


class _Refused(Exception):
    """With a Refusal, and perhaps a text."""


def reserve(cluster: Cluster, command: Reserve) -> Outcome:
    """Make or change one."""
    if not is_operator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    wish, now_s, known = command.wish, command.now_s, cluster.reservations.get(command.name)
    if command.is_new and known is not None:
        return rejected(cluster, Refusal.RESERVATION_NAME_DUP)
    if known is None and (not command.is_new or "," in command.name or len(cluster.reservations) >= MOST):
        return rejected(cluster, Refusal.RESERVATION_INVALID)
    if wish.skips:
        return (
            upkeep.end(cluster, known, now_s)
            if known and known.period_s
            else rejected(cluster, Refusal.RESERVATION_NO_SKIP)
        )
    was = known.at(now_s) if known else Reservation(command.name, cluster.next_reservation)
    try:
        new = _with_people(cluster, _with_times(_with_flags(was.with_(**wish.plain), wish), wish, now_s), wish)
        _check_associations(cluster, new, was)
        new = _with_resources(cluster, new, was, wish, now_s)
        if known is not None and wish.lists:
            _check_jobs(cluster, new, was)
    except _Refused as refused:
        return rejected(cluster, *refused.args)
    if command.is_new:
        first = (*new.accounts, *new.users, *new.groups, "resv")[0].removeprefix("-")
        free = (name for n in range(new.id, new.id + MOST) if (name := f"{first}_{n}") not in cluster.reservations)
        new, cluster = new.with_(name=new.name or next(free)), cluster.with_(next_reservation=new.id + 1)
    return upkeep.store(cluster, new, now_s)._replace(reply=Reserved(new.name) if command.is_new else Done())


def unreserve(cluster: Cluster, command: Unreserve) -> Outcome:
    """Delete one that no job needs; its users may with USER_DELETE, or where the site lets them."""
    known = cluster.reservations.get(command.name)
    users_may = cluster.settings.users_delete_reservations or (known and known.has("USER_DEL"))
    if not is_operator(cluster, command.user_id) and not (users_may and command.is_his):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    if known is None:
        return rejected(cluster, Refusal.RESERVATION_INVALID)
    if any(jobs_in(cluster, known.name)):
        return rejected(cluster, Refusal.RESERVATION_BUSY)
    return upkeep.end(cluster, known.with_(flags=()), command.now_s)


def _with_flags(new: Reservation, wish: Wish) -> Reservation:
    if new.end_s and "TIME_FLOAT" in wish.flags and not new.has("TIME_FLOAT"):
        raise _Refused(Refusal.INVALID_TIME_VALUE)
    new = new.with_(flags=tuple(sorted({*new.flags, *wish.flags} - {*wish.without_flags})))
    if new.period_s and new.has("TIME_FLOAT"):
        raise _Refused(Refusal.NOT_SUPPORTED, _FLOATS)
    if len(PERIODS_S.keys() & new.flags) > 1 or (new.has("REPLACE", "REPLACE_DOWN") and new.has("STATIC", "MAINT")):
        raise _Refused(Refusal.NOT_SUPPORTED, "these flags contradict each other")
    return new.with_(purge_after_s=(new.purge_after_s or PURGE_AFTER_S) if new.has("PURGE_COMP") else 0)


def _with_times(new: Reservation, wish: Wish, now_s: int) -> Reservation:
    start_s = wish.start_s or new.start_s or now_s
    if start_s != new.start_s:
        if new.has_begun:
            raise _Refused(Refusal.RESERVATION_STARTED)
        if start_s < now_s - LATE_S and not (new.has("FORCE_START") and new.period_s):
            raise _Refused(Refusal.INVALID_TIME_VALUE)
        new = new.with_(utc_offset_s=wish.utc_offset_s, lead_s=max(0, start_s - now_s), moved_s=0, first=None)
    kept_s = new.end_s - (start_s if new.has_fixed_end else new.start_s)
    length_s = kept_s if wish.duration_s is None else wish.duration_s
    end_s = wish.end_s or start_s + length_s + wish.longer_s
    if wish.end_s and wish.end_s < now_s - 60 and new.has_begun:  # a slip in the date would end its jobs
        raise _Refused(Refusal.INVALID_TIME_VALUE)
    if new.has_begun:
        end_s = max(end_s, now_s, start_s + 1)
    if not start_s < end_s < 1 << 36:
        raise _Refused(Refusal.INVALID_TIME_VALUE)
    is_fixed = bool(wish.end_s) or (new.has_fixed_end and wish.duration_s is None)
    return new.with_(start_s=start_s, end_s=end_s, has_fixed_end=is_fixed)


def _with_people(cluster: Cluster, new: Reservation, wish: Wish) -> Reservation:
    for field, words in wish.lists.items():
        if fault := _fault_of_edit(getattr(new, field), words):
            raise _Refused(_BAD_NAMES[field], fault)
        names = _edited(getattr(new, field), words)
        added = (name.removeprefix("-") for name in names if name not in getattr(new, field))
        if len({name.startswith("-") for name in names}) > 1 or not all(
            _exists(cluster, wish, field, n) for n in added
        ):
            raise _Refused(_BAD_NAMES[field])
        new = new.with_(**{field: names})
    if new.users and new.groups:
        raise _Refused(Refusal.RESERVATION_USER_GROUP)
    if not any(getattr(new, field) for field in _BAD_NAMES):
        raise _Refused(Refusal.RESERVATION_EMPTY)
    uids = new.uids | wish.uids
    return new.with_(uids={name: uids[name] for name in (each.removeprefix("-") for each in new.users)})


def _check_associations(cluster: Cluster, new: Reservation, was: Reservation) -> None:
    """Whoever is named anew has those that he needs. One who has lost his since is in the way of no change."""
    if not are_demanded(cluster) or not (needed := _payers(new) - _payers(was)):
        return
    registry, here = cluster.registry, lowered(cluster.settings.cluster_name)
    rows = (row for row in registry.associations.values() if row.cluster == here and not row.deleted)
    known = {(row.user, account) for row in rows for account in (row.account, None)}
    for name, account in needed:
        by_number = registry.user_with(new.uids[name])
        if known.isdisjoint({(lowered(name), account), (by_number.name if by_number else lowered(name), account)}):
            raise _Refused(Refusal.INVALID_ACCOUNT)


def _payers(reservation: Reservation) -> set[tuple[str, str | None]]:
    """Each of its users with each of its accounts, where both are those who may; else with None, for any account."""
    users, accounts = reservation.users, reservation.accounts
    are_paired = accounts and not any(name.startswith("-") for name in (*users, *accounts))
    wanted = [lowered(name) for name in accounts] if are_paired else [None]
    return {(user.removeprefix("-"), account) for user in users for account in wanted}


def _check_jobs(cluster: Cluster, new: Reservation, was: Reservation) -> None:
    """No job that runs in it or waits for it is locked out."""
    for job in jobs_in(cluster, new.name):
        had, has = (any(admits(cluster, e, job.spec, name) for name in job.possible_partitions) for e in (was, new))
        if had and not has:
            raise _Refused(Refusal.RESERVATION_BUSY, f"job {job.id} could no longer use the reservation")


def _fault_of_edit(names: tuple[str, ...], words: tuple[str, ...]) -> str | None:
    """A name to take out that is not there is a slip, after which the one who was meant would stay."""
    if names and len({word.startswith(SIGNS) for word in words}) > 1:
        return "expected + or - before each name, or before none"
    takes_out, mark = ("+", "-") if names and names[0].startswith("-") else ("-", "")
    absent = (word[1:] for word in words if names and word[0] == takes_out and mark + word[1:] not in names)
    return next((f"the reservation does not name {name}" for name in absent), None)


def _edited(names: tuple[str, ...], words: tuple[str, ...]) -> tuple[str, ...]:
    """A list after `a,b`, `+a` or `-a`: "-" takes out of one of those who may, and adds to one of those who may not."""
    if not names or not words or any(word[0] not in "+-" for word in words):
        return tuple(dict.fromkeys(word.removeprefix("+") for word in words))
    adds, mark = ("-", "-") if names[0].startswith("-") else ("+", "")
    gone = {mark + word[1:] for word in words if word[0] != adds}
    return tuple(name for name in dict.fromkeys((*names, *(mark + word[1:] for word in words))) if name not in gone)


def _exists(cluster: Cluster, wish: Wish, field: str, name: str) -> bool:
    match field:
        case "users":
            return name in wish.uids
        case "accounts":
            here = lowered(cluster.settings.cluster_name)  # a copy of a daemon's registry has associations, no accounts
            return not are_demanded(cluster) or cluster.registry.association(here, lowered(name)) is not None
        case "qos":
            return qos_named(cluster, name) is not None
    return field == "groups" or name in cluster.partitions


def _with_resources(cluster: Cluster, new: Reservation, was: Reservation, wish: Wish, now_s: int) -> Reservation:
    if new.partition not in (None, was.partition, *cluster.partitions):
        raise _Refused(Refusal.INVALID_PARTITION_NAME)
    if new.features != was.features:
        _check_features(cluster, new)
    if was.nodes and wish.nodes is None:
        _check_choice(cluster, new, was, wish)
    if not choosing.has_its_licenses(cluster, new, was, now_s):
        raise _Refused(Refusal.INVALID_LICENSES)
    new = new if wish.nodes is None else _with_named_nodes(cluster, new, wish.nodes)
    if new.has("REPLACE", "REPLACE_DOWN") and new.has("SPEC_NODES"):
        raise _Refused(Refusal.INVALID_NODE_NAME, _REPLACED)
    new = _with_part_nodes(new, was, wish) if new.has("PART_NODES") else new
    if wish.nodes and wish.node_count and not (wish.core_counts or new.core_counts or new.gres):
        new = _with_resources(cluster, new, was, wish.with_(nodes=None, node_count=None), now_s)
        if not was.end_s:  # as in Slurm, a new one has the nodes that it names; one that is changed, then the count
            return new
    new = new.with_(node_count=wish.node_count or new.node_count, core_counts=wish.core_counts or new.core_counts)
    if wish.is_per_node and wish.core_counts:
        new = new.with_(node_count=new.node_count or 1, core_counts=(wish.core_counts[0] * (new.node_count or 1),))
    if "gres" in wish.plain or (wish.core_counts and not new.gres):
        new = new.with_(has_gres_per_node=wish.is_per_node, node_count=new.node_count or int(wish.is_per_node))
    is_elsewhere = (new.features, new.partition) != (was.features, was.partition) and not new.has("SPEC_NODES")
    is_elsewhere |= bool(new.gres and (gres_of(new) != gres_of(was) or wish.nodes))
    if wish.node_count or wish.core_counts or wish.nodes == "" or is_elsewhere or (new.core_counts and wish.nodes):
        return _with_chosen_nodes(cluster, new, was, now_s)
    if not new.nodes and not (new.licenses and new.has("ANY_NODES")):
        raise _Refused(Refusal.INVALID_NODE_NAME)
    if refusal := choosing.clash(cluster, new, now_s, nodes_of(cluster, was) if new.start_s >= was.start_s else 0):
        raise _Refused(refusal)
    return new


def _with_part_nodes(new: Reservation, was: Reservation, wish: Wish) -> Reservation:
    """One that is given some of its partition's nodes no longer follows that, or it would have all of them again."""
    is_all = (wish.nodes or "").upper() == "ALL"
    is_some = bool(wish.node_count or wish.core_counts or (wish.nodes is not None and not is_all))
    if new.partition is None or not (is_all or was.has("PART_NODES")):
        raise _Refused(Refusal.INVALID_NODE_NAME, "PART_NODES needs a partition and Nodes=ALL")
    is_changed = is_some and was.has("PART_NODES")
    return new.with_(flags=tuple(flag for flag in new.flags if flag != "PART_NODES")) if is_changed else new


def _check_features(cluster: Cluster, new: Reservation) -> None:
    if features.check(new.features, {each for node in cluster.nodes.values() for each in node.features}):
        raise _Refused(Refusal.INVALID_FEATURE)


def _check_choice(cluster: Cluster, new: Reservation, was: Reservation, wish: Wish) -> None:
    """Refuse what seems to give a reservation other nodes, and would leave it those that it has."""
    if wish.node_count == 0:
        raise _Refused(Refusal.INVALID_NODE_COUNT)
    if new.has("SPEC_NODES") and new.features not in (None, was.features) and not wish.node_count:
        raise _Refused(Refusal.NOT_SUPPORTED, rejection_texts.EXPLICIT_RESERVATION_NODES.render(cluster))


def _with_named_nodes(cluster: Cluster, new: Reservation, text: str) -> Reservation:
    flags = {*new.flags} - {"SPEC_NODES", "ALL_NODES"}
    if not text:
        return new.with_(flags=tuple(sorted(flags)), nodes=())
    if text.startswith(SIGNS):
        mask = edited_nodes(cluster, nodes_of(cluster, new), text, signs_last=True)
    else:
        mask = resolve_nodes(cluster, text)
    if mask is None:
        raise _Refused(Refusal.INVALID_NODE_NAME)
    if text.upper() == "ALL" and new.partition in cluster.partitions:
        mask = cluster.partitions[new.partition or ""].node_mask
    elif text.upper() == "ALL":
        flags.add("ALL_NODES")
    names = tuple(cluster.names_in(mask))
    return new.with_(flags=tuple(sorted({*flags, "SPEC_NODES"})), nodes=names, node_count=len(names))


def _with_chosen_nodes(cluster: Cluster, new: Reservation, was: Reservation, now_s: int) -> Reservation:
    is_alike = (new.features, new.partition) == (was.features, was.partition)
    is_resized = is_alike and new.nodes and new.node_count and not (new.core_counts or new.gres)
    _check_features(cluster, new)
    if new.node_count > len(cluster.nodes):
        raise _Refused(Refusal.INVALID_NODE_COUNT)
    default = default_partition(cluster)
    if new.partition is None and default is not None and not nodes_of(cluster, new) & ~default.node_mask:
        new = new.with_(partition=default.name)
    new = new.with_(flags=tuple(flag for flag in new.flags if flag != "ALL_NODES"))
    found = choosing.resized(cluster, new, now_s) if is_resized else None
    found = found or choosing.chosen(cluster, new, now_s, nodes_of(cluster, new))
    if found is None:
        raise _Refused(Refusal.NODES_BUSY)
    return found
