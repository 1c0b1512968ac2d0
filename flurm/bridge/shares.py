"""Handlers for `sshare` and `scontrol show assoc_mgr`.

Usage is current, except that `sshare` on a read replica may lack up to one PriorityCalcPeriod of the running jobs'
usage, as in Slurm. Fair-share factors come from the last periodic recalculation, as job priorities do.
"""

from functools import cached_property
from operator import attrgetter, is_
from typing import Any, NamedTuple

from msgspec.structs import replace

from flurm.bridge import authorization
from flurm.bridge.accounting import limits
from flurm.bridge.accounting.name_filters import list_rows, lowercase_names, matches_filter
from flurm.bridge.accounting.to_wire import RegistryView
from flurm.bridge.context import Context
from flurm.bridge.handler_results import RpcResponse
from flurm.bridge.live_usage import UsageMeter
from flurm.core.policy.assoc_qos_limits import UsageGroup
from flurm.core.policy.limit_usage import LimitUsage, submitted_by_group
from flurm.core.policy.tres import WALL
from flurm.core.policy.usage import charge_and_decay, raw_usage, subtree_usage
from flurm.core.records.cluster import Cluster
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import NODE, STANDARD_TRES, Association, Registry
from flurm.core.records.state_cache import StateCache
from flurm.sched.priority.fair_tree import ShareTree, raw_shares
from flurm.slurm import tres
from protocol import messages as wire
from protocol.constants import INFINITE64, NO_VAL, MessageType, PrivateData

_ASSOCIATIONS, _USERS, _QOS = 1, 2, 4
_MAX_WIRE_VALUE = 1 << 63
"""The product of billing weights and time limits can overflow the wire field."""


class _Accounts:
    """The data that `sshare` derives from the registry alone: the association tree, its order and the TRES."""

    def __init__(self, cluster: Cluster, dampening: int) -> None:
        """Build and sort the cluster's association tree. `dampening` is FairShareDampeningFactor."""
        self.registry = cluster.registry if cluster.accounting.is_configured else Registry()
        self.tree, self.meter = ShareTree(cluster, dampening), UsageMeter(cluster)
        rows = self.tree.rows if cluster.accounting.is_configured else []
        self.rows = [(ascii_lower(row.user), row) for row in sorted(rows, key=RegistryView(self.registry).sort_key)]
        """The associations in listing order, each with its user's name in lower case."""
        self.tres = dict(enumerate(STANDARD_TRES, 1)) | dict(
            sorted((e.id, e.name) for e in list_rows(self.registry.tres))
        )


_ACCOUNTS_INPUTS = "registry accounting settings scheduling partitions machine_version"
_ACCOUNTS_CACHE = StateCache[int, _Accounts](_ACCOUNTS_INPUTS, 2)
_SHARE_INPUTS = attrgetter(
    "config", *(f"cluster.{name}" for name in (*_ACCOUNTS_INPUTS.split(), "active", "usage", "priority_state"))
)


class _ShareView:
    """A cluster's associations and their shares, as one caller sees them."""

    shares: ShareTree
    """The tree with current usage, which the user of this class computes."""

    def __init__(self, context: Context) -> None:
        """Look up the cached association tree."""
        cache, dampening = _ACCOUNTS_CACHE.for_state(context.cluster), context.config.fair_share_dampening_factor
        if dampening not in cache:
            cache[dampening] = _Accounts(context.cluster, dampening)
        self.context, self.accounts = context, cache[dampening]
        self.registry, self.tres = self.accounts.registry, self.accounts.tres

    def fair_share_factor(self, row: Association) -> float:
        """Return an association's stored fair-share factor, or compute it if the association is new."""
        if row.id in (stored := self.context.cluster.priority_state.fair_shares):
            return stored[row.id]
        return self._factors.get(row.id, 0.0) if row.user or not self.shares.is_fair_tree else 0.0

    @cached_property
    def _factors(self) -> dict[int, float]:
        """Freshly computed fair-share factors, by association ID."""
        return self.shares.factors()

    def visible_associations(self, request: Any, *private: PrivateData) -> list[Association]:
        """Return the requested associations; under PrivateData, only those the caller owns or coordinates."""
        users = set(lowercase_names(request.user_list))
        rows = [row for user, row in self.accounts.rows if not (users and user) or user in users]
        if accounts := set(lowercase_names(request.acct_list)):
            rows = [row for row in rows if row.account in accounts]
        if not any(authorization.is_hidden_from_caller(self.context, flag) for flag in private):
            return rows
        caller, coordinates = self.registry.user_by_uid(self.context.uid), self.registry.is_coordinator
        return [
            row for row in rows if caller and (row.user == caller.name or coordinates(caller, row.cluster, row.account))
        ]


class _UsageView(_ShareView):
    """A cluster's associations and QOS with their accrued usage and current allocations."""

    def __init__(self, context: Context) -> None:
        """Compute the cluster's association and QOS usage, charged and decayed up to the request's time."""
        super().__init__(context)
        cluster = charge_and_decay(context.cluster, context.now_s)
        self.converter = RegistryView(self.registry, context.version)
        self.shares = self.accounts.tree.with_usage(subtree_usage(cluster))
        self._limit_usage = LimitUsage(context.cluster, context.now_s)
        self._accrued = {"association": self.shares.usage_by_id, "qos": dict(cluster.qos_usage)}
        self._submitted = submitted_by_group(context.cluster)

    def usage_fields(self, kind: str, row_id: int) -> dict[str, Any]:
        """Return the protocol record fields that association usage and QOS usage have in common.

        `kind` is "association" or "qos", and `row_id` is the ID of that association or QOS.
        """
        accrued, (allocated, seconds) = self._accrued[kind].get(row_id, {}), self._allocated_tres((kind, row_id, None))
        return {
            "grp_used_tres": allocated,
            "grp_used_tres_run_secs": seconds,
            "grp_used_wall": accrued.get(WALL, 0),
            "usage_raw": f"{raw_usage(accrued):f}",
            "usage_tres_raw": [f"{accrued.get(tres_id, 0):.0f}" for tres_id in self.tres],
        }

    def _allocated_tres(self, group: UsageGroup) -> tuple[list[int], list[int]]:
        """Return the (allocated amounts, remaining TRES-seconds) of a group of jobs, each listed by TRES.

        `group` selects an association, a QOS, or one user or account within a QOS. A node shared by several jobs counts
        once, as it does for limits.
        """
        if not self._limit_usage.totals(group, WALL)[0]:
            return [0] * len(self.tres), [0] * len(self.tres)
        sums = {value: self._limit_usage.totals(group, value) for value in self.tres}
        allocated = [
            nodes.bit_count() if value == NODE else int(amount) for value, (amount, nodes, _, _) in sums.items()
        ]
        return [min(value, _MAX_WIRE_VALUE) for value in allocated], [
            min(round(60 * minutes), _MAX_WIRE_VALUE) for _, _, minutes, _ in sums.values()
        ]

    def qos_usage_breakdown(self, qos: int) -> dict[str, Any]:
        """Return the per-user and per-account usage of a QOS; only the caller's with PrivateData=users."""
        users, accounts, is_private = [], [], authorization.is_hidden_from_caller(self.context, PrivateData.USERS)
        for group in sorted((key for key in self._submitted if key[:2] == ("qos", qos)), key=str):
            owner, (allocated, seconds) = group[2], self._allocated_tres(group)
            running, queued = self._limit_usage.totals(group, WALL)[0], self._submitted[group]
            usage = wire.DbUsedLimits(jobs=running, submit_jobs=queued, tres=allocated, tres_run_secs=seconds)
            if isinstance(owner, int) and (owner == self.context.uid or not is_private):
                users.append(replace(usage, uid=owner))
            elif isinstance(owner, str) and owner and not is_private:
                accounts.append(replace(usage, acct=owner))
        return {"user_limit_list": users or None, "acct_limit_list": accounts or None}

    def job_counts(self, kind: str, row_id: int) -> tuple[int, int]:
        """Return the (running, running or pending) job counts of an association or QOS."""
        return self._limit_usage.totals((kind, row_id, None), WALL)[0], self._submitted.get((kind, row_id, None), 0)


def _parse_tres_limits(view: _ShareView, text: str | None) -> list[int]:
    """Convert a TRES string to a list with one limit per TRES, using INFINITE64 where none is set."""
    amounts = tres.parse_amounts(text)
    return [amounts.get(tres_id, INFINITE64) for tres_id in view.tres]


class _WarmShares(NamedTuple):
    """The `sshare` records of all associations by ID, and what they were computed from."""

    inputs: tuple[object, ...]
    time_s: int
    records: dict[int, wire.AssocSharesObject]


def _warm_records(context: Context) -> dict[int, wire.AssocSharesObject] | None:
    """Return the records that `warm_shares` has prepared, unless anything but the time has changed since."""
    warm: _WarmShares | None = context.response_cache.shares
    if warm is None or not all(map(is_, warm.inputs, _SHARE_INPUTS(context))):
        return None
    return warm.records if abs(context.now_s - warm.time_s) < context.cluster.scheduling.priorities.period_s else None


def warm_shares(context: Context) -> bool:
    """Compute the `sshare` records of all associations ahead of a request. Return False if they were still valid."""
    if _warm_records(context) is not None:
        return False
    view = _ShareView(context)
    records = {record.assoc_id: record for record in _share_records(view, [row for _, row in view.accounts.rows])}
    context.response_cache.shares = _WarmShares(_SHARE_INPUTS(context), context.now_s, records)
    return True


def share_info(request: wire.SharesRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_SHARE_INFO (`sshare`)."""
    view, warm = _ShareView(context), _warm_records(context)
    rows = view.visible_associations(request, PrivateData.USAGE)
    records = _share_records(view, rows) if warm is None else [warm[row.id] for row in rows]
    tres_names: list[str | None] = [*view.tres.values()] if view.accounts.rows else []
    return MessageType.RESPONSE_SHARE_INFO, wire.SharesResponse(tres_names, records or None)


def _share_records(view: _ShareView, rows: list[Association]) -> list[wire.AssocSharesObject]:
    """Build the `sshare` records of some associations, charging the running jobs up to the present."""
    context, records = view.context, []
    used, left_min = view.accounts.meter.measure(context.cluster, context.now_s, [row.id for row in rows], [*view.tres])
    view.shares = view.accounts.tree.with_usage(used)
    for row in rows:
        accrued, (shares, usage, level) = used.get(row.id, {}), view.shares.normalized(row)
        is_root = not (row.user or row.parent)
        records.append(
            wire.AssocSharesObject(
                assoc_id=row.id,
                cluster=row.cluster,
                name=row.user or row.account,
                parent=row.account if row.user else row.parent or None,
                partition=row.partition or None,
                shares_norm=shares,
                shares_raw=NO_VAL if is_root else raw_shares(row),
                tres_run_secs=[min(round(60 * minutes), _MAX_WIRE_VALUE) for minutes in left_min[row.id]],
                tres_grp_mins=_parse_tres_limits(
                    view, limits.to_wire_fields(row.limits, wire.DbAssocMembers)["grp_tres_mins"]
                ),
                usage_efctv=usage,
                usage_norm=NO_VAL if is_root else view.shares.raw_usage(row) / view.shares.total,
                usage_raw=min(int(view.shares.raw_usage(row)), _MAX_WIRE_VALUE),
                usage_tres_raw=[f"{accrued.get(tres_id, 0):.0f}" for tres_id in view.tres],
                fs_factor=view.fair_share_factor(row),
                level_fs=NO_VAL if is_root else level,
                user=int(bool(row.user)),
            )
        )
    return records


def assoc_mgr_info(request: wire.AssocMgrInfoRequest, context: Context) -> RpcResponse:
    """Handle REQUEST_ASSOC_MGR_INFO (`scontrol show assoc_mgr`)."""
    view = _UsageView(context)
    response = wire.AssocMgrInfoResponse([*view.tres.values()], [], [], [])
    cluster_name = ascii_lower(context.cluster.settings.cluster_name)
    for row in (
        view.visible_associations(request, PrivateData.USAGE, PrivateData.USERS)
        if request.flags & _ASSOCIATIONS
        else ()
    ):
        (shares, usage, level), (running, submitted) = (
            view.shares.normalized(row),
            view.job_counts("association", row.id),
        )
        assoc_usage = wire.DbAssocUsage(
            fs_factor=view.fair_share_factor(row),
            level_fs=f"{level:f}",
            level_shares=view.shares.level_shares(row),
            shares_norm=shares,
            usage_efctv=f"{usage:f}",
            usage_norm=f"{view.shares.raw_usage(row) / view.shares.total:f}",
            used_jobs=running,
            used_submit_jobs=submitted,
            **view.usage_fields("association", row.id),
        )
        record = view.converter.association(row)
        record = replace(record, priority=record.priority if record.priority < NO_VAL else 0)
        response.assoc_list.append(_with_usage_and_limits(view, wire.DbAssocWithUsage, record, assoc_usage))
    for qos in list_rows(view.registry.qos) if request.flags & _QOS else ():
        if matches_filter(qos.name, request.qos_list):
            qos_id = 0 if authorization.is_hidden_from_caller(context, PrivateData.USAGE) else qos.id
            fields = view.usage_fields("qos", qos_id) | view.qos_usage_breakdown(qos_id)
            used = wire.DbQosUsage(0, *view.job_counts("qos", qos_id), **fields)
            response.qos_list.append(_with_usage_and_limits(view, wire.DbQosWithUsage, view.converter.qos(qos), used))
    for user in list_rows(view.registry.users, names=request.user_list) if request.flags & _USERS else ():
        if user.uid == context.uid or not authorization.is_hidden_from_caller(context, PrivateData.USERS):
            response.user_list.append(view.converter.user(user, cluster_name))
    return MessageType.RESPONSE_ASSOC_MGR_INFO, response


def _with_usage_and_limits(view: _UsageView, record_type: Any, record: Any, usage: Any) -> Any:
    """Wrap an association or QOS record with its usage and its parsed `*_ctld` limit arrays."""
    stems = [name.removesuffix("_ctld") for name in record_type.__struct_fields__ if name.endswith("_ctld")]
    limit_strings = {stem: getattr(record, stem if hasattr(record, stem) else f"{stem}_pj") for stem in stems}
    return record_type(
        record, usage=usage, **{f"{stem}_ctld": _parse_tres_limits(view, text) for stem, text in limit_strings.items()}
    )
