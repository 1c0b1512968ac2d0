"""Create, update and delete reservations (scontrol). Creation is an update of an empty reservation."""

from flurm.core import rejection_texts
from flurm.core.commands import DeleteReservation, SetReservation
from flurm.core.compat.dispatch import versioned
from flurm.core.effects import Done, ReservationCreated
from flurm.core.jobs.accounts import are_associations_enforced
from flurm.core.jobs.defaults import default_partition
from flurm.core.nodes.partitions import SIGNS, edit_node_mask, resolve_nodes
from flurm.core.outcome import Outcome, is_operator, rejected
from flurm.core.policy.effective_limits import find_qos
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import Refusal
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.reservations import PERIODS_S, PURGE_AFTER_S, Reservation, ReservationRequest
from flurm.core.reservations import maintenance, selection
from flurm.core.reservations.access import allows_job, jobs_in_reservation, reservation_gres, reserved_node_mask
from flurm.core.select import features

MAX_RESERVATIONS = 10_000
MAX_START_AGE_S = 600
"""How far in the past a start time may be."""
_REPLACE_WITH_NODES_TEXT = (
    "REPLACE or REPLACE_DOWN flags should be used with the NodeCnt reservation option; do not specify Nodes"
)
_REPEATING_FLOAT_TEXT = (
    "Reservation request has mutually exclusive flags. Repeating floating reservations are not supported."
)
_ERROR_BY_ACCESS_LIST = {
    "users": Refusal.USER_ID_MISSING, "groups": Refusal.GROUP_ID_MISSING, "accounts": Refusal.INVALID_ACCOUNT,
    "qos": Refusal.INVALID_QOS, "allowed_partitions": Refusal.INVALID_PARTITION_NAME,
}  # fmt: skip


class _InvalidRequestError(Exception):
    """An invalid reservation request. The arguments are an error code and an optional message."""


def set_reservation(cluster: Cluster, command: SetReservation) -> Outcome:
    """Create or update a reservation, or skip its current occurrence. Requires an operator."""
    if not is_operator(cluster, command.user_id):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    request, now_s, existing = command.request, command.now_s, cluster.reservations.get(command.name)
    if command.is_new and existing is not None:
        return rejected(cluster, Refusal.RESERVATION_NAME_DUP)
    if existing is None and (
        not command.is_new or "," in command.name or len(cluster.reservations) >= MAX_RESERVATIONS
    ):
        return rejected(cluster, Refusal.RESERVATION_INVALID)
    if request.skips:
        return (
            maintenance.end(cluster, existing, now_s)
            if existing and existing.period_s
            else rejected(cluster, Refusal.RESERVATION_NO_SKIP)
        )
    old = existing.as_of(now_s) if existing else Reservation(command.name, cluster.next_reservation)
    try:
        new = _with_access_lists(
            cluster, _with_times(_with_flags(old.with_(**request.plain), request), request, now_s), request
        )
        _check_associations(cluster, new, old)
        new = _with_resources(cluster, new, old, request, now_s)
        if existing is not None and request.lists:
            _check_jobs_keep_access(cluster, new, old)
    except _InvalidRequestError as error:
        return rejected(cluster, *error.args)
    if command.is_new:
        name_prefix = (*new.accounts, *new.users, *new.groups, "resv")[0].removeprefix("-")
        unused_names = (
            name
            for n in range(new.id, new.id + MAX_RESERVATIONS)
            if (name := f"{name_prefix}_{n}") not in cluster.reservations
        )
        new, cluster = new.with_(name=new.name or next(unused_names)), cluster.with_(next_reservation=new.id + 1)
    return maintenance.store(cluster, new, now_s)._replace(
        reply=ReservationCreated(new.name) if command.is_new else Done()
    )


def delete_reservation(cluster: Cluster, command: DeleteReservation) -> Outcome:
    """Delete a reservation that no job uses.

    Operators may do so, and so may its users if it has USER_DELETE or the site allows it.
    """
    existing = cluster.reservations.get(command.name)
    users_can_delete = cluster.settings.users_delete_reservations or (existing and existing.has_flag("USER_DEL"))
    if not is_operator(cluster, command.user_id) and not (users_can_delete and command.is_member):
        return rejected(cluster, Refusal.USER_ID_MISSING)
    if existing is None:
        return rejected(cluster, Refusal.RESERVATION_INVALID)
    if any(jobs_in_reservation(cluster, existing.name)):
        return rejected(cluster, Refusal.RESERVATION_BUSY)
    return maintenance.end(cluster, existing.with_(flags=()), command.now_s)


def _with_flags(new: Reservation, request: ReservationRequest) -> Reservation:
    """Apply a request's flag changes and reject contradictory combinations."""
    if new.end_s and "TIME_FLOAT" in request.flags and not new.has_flag("TIME_FLOAT"):
        raise _InvalidRequestError(Refusal.INVALID_TIME_VALUE)
    new = new.with_(flags=tuple(sorted({*new.flags, *request.flags} - {*request.without_flags})))
    if new.period_s and new.has_flag("TIME_FLOAT"):
        raise _InvalidRequestError(Refusal.NOT_SUPPORTED, _REPEATING_FLOAT_TEXT)
    if len(PERIODS_S.keys() & new.flags) > 1 or (
        new.has_flag("REPLACE", "REPLACE_DOWN") and new.has_flag("STATIC", "MAINT")
    ):
        raise _InvalidRequestError(Refusal.NOT_SUPPORTED, "these flags contradict each other")
    return new.with_(purge_after_s=(new.purge_after_s or PURGE_AFTER_S) if new.has_flag("PURGE_COMP") else 0)


def _with_times(new: Reservation, request: ReservationRequest, now_s: int) -> Reservation:
    """Apply and validate a request's start time, end time and duration."""
    start_s = request.start_s or new.start_s or now_s
    if start_s != new.start_s:
        if new.has_begun:
            raise _InvalidRequestError(Refusal.RESERVATION_STARTED)
        if start_s < now_s - MAX_START_AGE_S and not (new.has_flag("FORCE_START") and new.period_s):
            raise _InvalidRequestError(Refusal.INVALID_TIME_VALUE)
        new = new.with_(utc_offset_s=request.utc_offset_s, lead_s=max(0, start_s - now_s), moved_s=0, first=None)
    current_length_s = new.end_s - (start_s if new.has_fixed_end else new.start_s)
    length_s = current_length_s if request.duration_s is None else request.duration_s
    end_s = request.end_s or start_s + length_s + request.longer_s
    if request.end_s and request.end_s < now_s - 60 and new.has_begun:  # a mistyped date would end its jobs
        raise _InvalidRequestError(Refusal.INVALID_TIME_VALUE)
    if new.has_begun:
        end_s = max(end_s, now_s, start_s + 1)
    if not start_s < end_s < 1 << 36:
        raise _InvalidRequestError(Refusal.INVALID_TIME_VALUE)
    is_fixed = bool(request.end_s) or (new.has_fixed_end and request.duration_s is None)
    return new.with_(start_s=start_s, end_s=end_s, has_fixed_end=is_fixed)


def _with_access_lists(cluster: Cluster, new: Reservation, request: ReservationRequest) -> Reservation:
    """Apply and validate changes to the user, group, account, QOS and partition lists."""
    for field, tokens in request.lists.items():
        if error := _check_list_edit(getattr(new, field), tokens):
            raise _InvalidRequestError(_ERROR_BY_ACCESS_LIST[field], error)
        names = _apply_list_edit(getattr(new, field), tokens)
        added = (name.removeprefix("-") for name in names if name not in getattr(new, field))
        if len({name.startswith("-") for name in names}) > 1 or not all(
            _is_known_name(cluster, request, field, n) for n in added
        ):
            raise _InvalidRequestError(_ERROR_BY_ACCESS_LIST[field])
        new = new.with_(**{field: names})
    if new.users and new.groups:
        raise _InvalidRequestError(Refusal.RESERVATION_USER_GROUP)
    if not any(getattr(new, field) for field in _ERROR_BY_ACCESS_LIST):
        raise _InvalidRequestError(Refusal.RESERVATION_EMPTY)
    uids = new.uids | request.uids
    return new.with_(uids={name: uids[name] for name in (user.removeprefix("-") for user in new.users)})


def _check_associations(cluster: Cluster, new: Reservation, old: Reservation) -> None:
    """Require an association for each newly added user and account. Existing entries are not rechecked."""
    if not are_associations_enforced(cluster) or not (needed := _user_account_pairs(new) - _user_account_pairs(old)):
        return
    registry, cluster_name = cluster.registry, ascii_lower(cluster.settings.cluster_name)
    rows = (row for row in registry.associations.values() if row.cluster == cluster_name and not row.deleted)
    existing = {(row.user, account) for row in rows for account in (row.account, None)}
    for name, account in needed:
        by_uid = registry.user_by_uid(new.uids[name])
        if existing.isdisjoint({(ascii_lower(name), account), (by_uid.name if by_uid else ascii_lower(name), account)}):
            raise _InvalidRequestError(Refusal.INVALID_ACCOUNT)


def _user_account_pairs(reservation: Reservation) -> set[tuple[str, str | None]]:
    """Return the (user, account) pairs that need an association.

    The account is None, meaning any, unless both lists are allow lists.
    """
    users, accounts = reservation.users, reservation.accounts
    are_paired = accounts and not any(name.startswith("-") for name in (*users, *accounts))
    account_names = [ascii_lower(name) for name in accounts] if are_paired else [None]
    return {(user.removeprefix("-"), account) for user in users for account in account_names}


def _check_jobs_keep_access(cluster: Cluster, new: Reservation, old: Reservation) -> None:
    """Reject a change that locks out a job that runs in or waits for the reservation."""
    for job in jobs_in_reservation(cluster, new.name):
        had_access, has_access = (
            any(allows_job(cluster, e, job.spec, name) for name in job.possible_partitions) for e in (old, new)
        )
        if had_access and not has_access:
            raise _InvalidRequestError(Refusal.RESERVATION_BUSY, f"job {job.id} could no longer use the reservation")


def _check_list_edit(names: tuple[str, ...], tokens: tuple[str, ...]) -> str | None:
    """Return an error message if the edit `tokens` of a reservation's access list `names` is invalid.

    It is invalid if it mixes signed and unsigned names or removes an absent one. An absent name is probably a typo,
    which would leave the intended one in the list.
    """
    if names and len({token.startswith(SIGNS) for token in tokens}) > 1:
        return "expected + or - before each name, or before none"
    remove_sign, prefix = ("+", "-") if names and names[0].startswith("-") else ("-", "")
    absent = (token[1:] for token in tokens if names and token[0] == remove_sign and prefix + token[1:] not in names)
    return next((f"the reservation does not name {name}" for name in absent), None)


def _apply_list_edit(names: tuple[str, ...], tokens: tuple[str, ...]) -> tuple[str, ...]:
    """Apply `a,b`, `+a` or `-a` to an access list. `-` removes from an allow list and adds to a deny list."""
    if not names or not tokens or any(token[0] not in "+-" for token in tokens):
        return tuple(dict.fromkeys(token.removeprefix("+") for token in tokens))
    add_sign, prefix = ("-", "-") if names[0].startswith("-") else ("+", "")
    removed = {prefix + token[1:] for token in tokens if token[0] != add_sign}
    return tuple(
        name for name in dict.fromkeys((*names, *(prefix + token[1:] for token in tokens))) if name not in removed
    )


def _is_known_name(cluster: Cluster, request: ReservationRequest, field: str, name: str) -> bool:
    """Return whether a name added to an access list exists. Groups are not checked."""
    match field:
        case "users":
            return name in request.uids
        case "accounts":
            # a copied registry has associations but no accounts
            cluster_name = ascii_lower(cluster.settings.cluster_name)
            return (
                not are_associations_enforced(cluster)
                or cluster.registry.association(cluster_name, ascii_lower(name)) is not None
            )
        case "qos":
            return find_qos(cluster, name) is not None
    return field == "groups" or name in cluster.partitions


def _with_resources(
    cluster: Cluster, new: Reservation, old: Reservation, request: ReservationRequest, now_s: int
) -> Reservation:
    """Apply and validate a request's nodes, cores, GRES and licenses, selecting resources where necessary."""
    _check_resource_changes(cluster, new, old, request, now_s)
    new = new if request.nodes is None else _with_named_nodes(cluster, new, request.nodes)
    if new.has_flag("REPLACE", "REPLACE_DOWN") and new.has_flag("SPEC_NODES"):
        raise _InvalidRequestError(Refusal.INVALID_NODE_NAME, _REPLACE_WITH_NODES_TEXT)
    new = _with_part_nodes(new, old, request) if new.has_flag("PART_NODES") else new
    if request.nodes and request.node_count and not (request.core_counts or new.core_counts or new.gres):
        new = _with_resources(cluster, new, old, request.with_(nodes=None, node_count=None), now_s)
        if not old.end_s:  # as in Slurm, Nodes wins on creation and NodeCnt on update
            return new
    new = _with_counts(new, request)
    if not has_cores_for_each_node(cluster, new, request):
        raise _InvalidRequestError(Refusal.INVALID_CORE_CNT)
    if _needs_selection(new, old, request):
        return _with_selected_nodes(cluster, new, old, now_s)
    if not new.nodes and not (new.licenses and new.has_flag("ANY_NODES")):
        raise _InvalidRequestError(Refusal.INVALID_NODE_NAME)
    if refusal := selection.check_conflicts(
        cluster, new, now_s, reserved_node_mask(cluster, old) if new.start_s >= old.start_s else 0
    ):
        raise _InvalidRequestError(refusal)
    return new


def _check_resource_changes(
    cluster: Cluster, new: Reservation, old: Reservation, request: ReservationRequest, now_s: int
) -> None:
    """Raise `_InvalidRequestError` for an invalid change of partition, features, nodes or licenses."""
    if new.partition not in (None, old.partition, *cluster.partitions):
        raise _InvalidRequestError(Refusal.INVALID_PARTITION_NAME)
    if new.features != old.features:
        _check_features(cluster, new)
    if old.nodes and request.nodes is None:
        _check_node_change(cluster, new, old, request)
    if not selection.are_licenses_available(cluster, new, old, now_s):
        raise _InvalidRequestError(Refusal.INVALID_LICENSES)


def _with_counts(new: Reservation, request: ReservationRequest) -> Reservation:
    """Apply a request's node and core counts, and record whether its amounts are per node."""
    new = new.with_(node_count=request.node_count or new.node_count, core_counts=request.core_counts or new.core_counts)
    if request.is_per_node and request.core_counts:
        new = new.with_(node_count=new.node_count or 1, core_counts=(request.core_counts[0] * (new.node_count or 1),))
    if "gres" in request.plain or (request.core_counts and not new.gres):
        new = new.with_(has_gres_per_node=request.is_per_node, node_count=new.node_count or int(request.is_per_node))
    return new


@versioned
def has_cores_for_each_node(cluster: Cluster, new: Reservation, request: ReservationRequest) -> bool:
    """Return whether the core counts that a request leaves cover all named or counted nodes. GRES bring their own."""
    if new.gres or not new.core_counts or not (request.nodes or request.node_count or request.core_counts):
        return True
    nodes = max(new.node_count, len(new.nodes) if request.nodes else 0)
    return nodes <= (new.core_counts[0] if len(new.core_counts) == 1 else len(new.core_counts))


def _needs_selection(new: Reservation, old: Reservation, request: ReservationRequest) -> bool:
    """Return whether a request leaves it to the controller to select nodes, cores or devices."""
    has_new_constraints = (new.features, new.partition) != (old.features, old.partition)
    needs_nodes = request.node_count or request.nodes == "" or (has_new_constraints and not new.has_flag("SPEC_NODES"))
    needs_cores = request.core_counts or (new.core_counts and request.nodes)
    needs_devices = new.gres and (reservation_gres(new) != reservation_gres(old) or request.nodes)
    return bool(needs_nodes or needs_cores or needs_devices)


def _with_part_nodes(new: Reservation, old: Reservation, request: ReservationRequest) -> Reservation:
    """Validate PART_NODES, and drop the flag if the request selects only part of the partition."""
    is_all = (request.nodes or "").upper() == "ALL"
    is_subset = bool(request.node_count or request.core_counts or (request.nodes is not None and not is_all))
    if new.partition is None or not (is_all or old.has_flag("PART_NODES")):
        raise _InvalidRequestError(Refusal.INVALID_NODE_NAME, "PART_NODES needs a partition and Nodes=ALL")
    is_changed = is_subset and old.has_flag("PART_NODES")
    return new.with_(flags=tuple(flag for flag in new.flags if flag != "PART_NODES")) if is_changed else new


def _check_features(cluster: Cluster, new: Reservation) -> None:
    """Raise `_InvalidRequestError` if the reservation's features are malformed or on no node."""
    if features.check(new.features, {feature for node in cluster.nodes.values() for feature in node.features}):
        raise _InvalidRequestError(Refusal.INVALID_FEATURE)


def _check_node_change(cluster: Cluster, new: Reservation, old: Reservation, request: ReservationRequest) -> None:
    """Reject an update that appears to change the reservation's nodes but would have no effect."""
    if request.node_count == 0:
        raise _InvalidRequestError(Refusal.INVALID_NODE_COUNT)
    if new.has_flag("SPEC_NODES") and new.features not in (None, old.features) and not request.node_count:
        raise _InvalidRequestError(Refusal.NOT_SUPPORTED, rejection_texts.EXPLICIT_RESERVATION_NODES.render(cluster))


def _with_named_nodes(cluster: Cluster, new: Reservation, text: str) -> Reservation:
    """Apply a Nodes= value (a hostlist, `+`/`-` edits, `ALL` or empty) and update the related flags."""
    flags = {*new.flags} - {"SPEC_NODES", "ALL_NODES"}
    if not text:
        return new.with_(flags=tuple(sorted(flags)), nodes=())
    if text.startswith(SIGNS):
        mask = edit_node_mask(cluster, reserved_node_mask(cluster, new), text, inherit_sign=True)
    else:
        mask = resolve_nodes(cluster, text)
    if mask is None:
        raise _InvalidRequestError(Refusal.INVALID_NODE_NAME)
    if text.upper() == "ALL" and new.partition in cluster.partitions:
        mask = cluster.partitions[new.partition or ""].node_mask
    elif text.upper() == "ALL":
        flags.add("ALL_NODES")
    names = tuple(cluster.names_in(mask))
    return new.with_(flags=tuple(sorted({*flags, "SPEC_NODES"})), nodes=names, node_count=len(names))


def _with_selected_nodes(cluster: Cluster, new: Reservation, old: Reservation, now_s: int) -> Reservation:
    """Select resources for the reservation's counts, keeping its current nodes where possible."""
    same_constraints = (new.features, new.partition) == (old.features, old.partition)
    is_resized = same_constraints and new.nodes and new.node_count and not (new.core_counts or new.gres)
    _check_features(cluster, new)
    if new.node_count > len(cluster.nodes):
        raise _InvalidRequestError(Refusal.INVALID_NODE_COUNT)
    default = default_partition(cluster)
    if new.partition is None and default is not None and not reserved_node_mask(cluster, new) & ~default.node_mask:
        new = new.with_(partition=default.name)
    new = new.with_(flags=tuple(flag for flag in new.flags if flag != "ALL_NODES"))
    selected = selection.resize_reservation(cluster, new, now_s) if is_resized else None
    selected = selected or selection.select_resources(cluster, new, now_s, reserved_node_mask(cluster, new))
    if selected is None:
        raise _InvalidRequestError(Refusal.NODES_BUSY)
    return selected
