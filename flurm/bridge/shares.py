"""The registry as a controller tells of it: to sshare, and to `scontrol show assoc_mgr`.

Usage is that of this very second; the fair share is that of the last reckoning, which priorities go by.
"""

from __future__ import annotations

from functools import cached_property
from typing import Any

from msgspec.structs import replace

from flurm.accounting import tres
from flurm.accounting.registry import limits
from flurm.accounting.registry.draft import among, listed, words
from flurm.accounting.registry.shown import Shown
from flurm.bridge import rights
from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.core.policy.limits import Group
from flurm.core.policy.tally import Tally, submitted
from flurm.core.policy.tres import WALL
from flurm.core.policy.usage import raw_usage, up_to_date
from flurm.core.records.case import lowered
from flurm.core.records.registry import NODE, STANDARD_TRES, Association, Registry
from flurm.sched.shares import ShareTree, shares_of
from protocol import messages as wire
from protocol.constants import INFINITE64, NO_VAL, MessageType, PrivateData

__all__ = ["assoc_mgr_info", "share_info"]

_ASSOCIATIONS, _USERS, _QOS = 1, 2, 4
_MOST = 1 << 63
"""Billing weights times time limits may come to more than the wire holds."""


class _View:
    """A cluster's associations and QOS with what they have used, and what they have now."""

    def __init__(self, context: Context) -> None:
        cluster = up_to_date(context.cluster, context.now_s)
        self.context, self.registry = context, cluster.registry if cluster.accounting.is_named else Registry()
        self.shown = Shown(self.registry, context.version)
        self.shares = ShareTree(cluster, context.config.fair_share_dampening_factor)
        self.rows = self.shares.rows if cluster.accounting.is_named else []
        self.tres = dict(enumerate(STANDARD_TRES, 1)) | dict(sorted((e.id, e.name) for e in listed(self.registry.tres)))
        self._tally = Tally(context.cluster, context.now_s)
        self._bills = {"association": self.shares.bills, "qos": dict(cluster.qos_usage)}
        self._submitted = submitted(context.cluster)

    def factor(self, row: Association) -> float:
        """Its fair share; worked out only for one that has come since the last reckoning."""
        if row.id in (reckoned := self.context.cluster.ranking.fair_shares):
            return reckoned[row.id]
        return self._factors.get(row.id, 0.0) if row.user or not self.shares.is_fair_tree else 0.0

    @cached_property
    def _factors(self) -> dict[int, float]:
        return self.shares.factors()

    def usage(self, kind: str, number: int) -> dict[str, Any]:
        """The fields that the usage of an association has in common with that of a QOS."""
        bill, (held, seconds) = self._bills[kind].get(number, {}), self._held((kind, number, None))
        return {
            "grp_used_tres": held,
            "grp_used_tres_run_secs": seconds,
            "grp_used_wall": bill.get(WALL, 0),
            "usage_raw": f"{raw_usage(bill):f}",
            "usage_tres_raw": [f"{bill.get(each, 0):.0f}" for each in self.tres],
        }

    def _held(self, group: Group) -> tuple[list[int], list[int]]:
        """By TRES: what its jobs have, a node counted once as limits do, and the seconds of that to come."""
        if not self._tally.sums(group, WALL)[0]:
            return [0] * len(self.tres), [0] * len(self.tres)
        sums = {each: self._tally.sums(group, each) for each in self.tres}
        held = [nodes.bit_count() if each == NODE else amount for each, (amount, nodes, _, _) in sums.items()]
        return [min(each, _MOST) for each in held], [min(round(60 * left), _MOST) for _, _, left, _ in sums.values()]

    def within(self, qos: int) -> dict[str, Any]:
        """What each user and each account with jobs in a QOS has of it; only his own where users are private."""
        users, accounts, hides = [], [], rights.hides(self.context, PrivateData.USERS)
        for group in sorted((each for each in self._submitted if each[:2] == ("qos", qos)), key=str):
            who, (held, seconds) = group[2], self._held(group)
            running, queued = self._tally.sums(group, WALL)[0], self._submitted[group]
            its = wire.DbUsedLimits(jobs=running, submit_jobs=queued, tres=held, tres_run_secs=seconds)
            if isinstance(who, int) and (who == self.context.uid or not hides):
                users.append(replace(its, uid=who))
            elif isinstance(who, str) and who and not hides:
                accounts.append(replace(its, acct=who))
        return {"user_limit_list": users or None, "acct_limit_list": accounts or None}

    def counts(self, kind: str, number: int) -> tuple[int, int]:
        """Its jobs that run, and those with the ones that wait."""
        return self._tally.sums((kind, number, None), WALL)[0], self._submitted.get((kind, number, None), 0)

    def seen(self, request: Any, *private: PrivateData) -> list[Association]:
        """Those that are asked for; where they are private, the client's own and those that he looks after."""
        he, hides = self.registry.user_with(self.context.uid), any(rights.hides(self.context, each) for each in private)
        rows = self.rows
        if accounts := set(words(request.acct_list)):
            rows = [row for row in rows if row.account in accounts]
        if users := set(words(request.user_list)):
            rows = [row for row in rows if not row.user or lowered(row.user) in users]
        if hides:
            coordinates = self.registry.coordinates
            rows = [row for row in rows if he and (row.user == he.name or coordinates(he, row.cluster, row.account))]
        return sorted(rows, key=self.shown.place)


def _by_id(view: _View, written: str | None) -> list[int]:
    amounts = tres.amounts(written)
    return [amounts.get(each, INFINITE64) for each in view.tres]


def share_info(request: wire.SharesRequest, context: Context) -> Answer:
    """REQUEST_SHARE_INFO."""
    view, found = _View(context), []
    for row in view.seen(request, PrivateData.USAGE):
        used, (shares, usage, level) = view.usage("association", row.id), view.shares.parts(row)
        is_root = not (row.user or row.parent)
        found.append(
            wire.AssocSharesObject(
                assoc_id=row.id,
                cluster=row.cluster,
                name=row.user or row.account,
                parent=row.account if row.user else row.parent or None,
                partition=row.partition or None,
                shares_norm=shares,
                shares_raw=NO_VAL if is_root else shares_of(row),
                tres_run_secs=used["grp_used_tres_run_secs"],
                tres_grp_mins=_by_id(view, limits.shown(row.limits, wire.DbAssocMembers)["grp_tres_mins"]),
                usage_efctv=usage,
                usage_norm=NO_VAL if is_root else view.shares.used(row) / view.shares.total,
                usage_raw=min(int(view.shares.used(row)), _MOST),
                usage_tres_raw=used["usage_tres_raw"],
                fs_factor=view.factor(row),
                level_fs=NO_VAL if is_root else level,
                user=int(bool(row.user)),
            )
        )
    return MessageType.RESPONSE_SHARE_INFO, wire.SharesResponse([*view.tres.values()] * bool(view.rows), found or None)


def assoc_mgr_info(request: wire.AssocMgrInfoRequest, context: Context) -> Answer:
    """REQUEST_ASSOC_MGR_INFO."""
    view = _View(context)
    answer = wire.AssocMgrInfoResponse([*view.tres.values()], [], [], [])
    here = lowered(context.cluster.settings.cluster_name)
    for row in view.seen(request, PrivateData.USAGE, PrivateData.USERS) if request.flags & _ASSOCIATIONS else ():
        (shares, usage, level), (running, submitted) = view.shares.parts(row), view.counts("association", row.id)
        its = wire.DbAssocUsage(
            fs_factor=view.factor(row),
            level_fs=f"{level:f}",
            level_shares=view.shares.of_siblings(row),
            shares_norm=shares,
            usage_efctv=f"{usage:f}",
            usage_norm=f"{view.shares.used(row) / view.shares.total:f}",
            used_jobs=running,
            used_submit_jobs=submitted,
            **view.usage("association", row.id),
        )
        record = view.shown.association(row)
        record = replace(record, priority=record.priority if record.priority < NO_VAL else 0)
        answer.assoc_list.append(_with_limits(view, wire.DbAssocWithUsage, record, its))
    for qos in listed(view.registry.qos) if request.flags & _QOS else ():
        if among(qos.name, request.qos_list):
            number = 0 if rights.hides(context, PrivateData.USAGE) else qos.id
            fields = view.usage("qos", number) | view.within(number)
            used = wire.DbQosUsage(0, *view.counts("qos", number), **fields)
            answer.qos_list.append(_with_limits(view, wire.DbQosWithUsage, view.shown.qos(qos), used))
    for user in listed(view.registry.users, names=request.user_list) if request.flags & _USERS else ():
        if user.uid == context.uid or not rights.hides(context, PrivateData.USERS):
            answer.user_list.append(view.shown.user(user, here))
    return MessageType.RESPONSE_ASSOC_MGR_INFO, answer


def _with_limits(view: _View, kind: Any, record: Any, usage: Any) -> Any:
    stems = [name.removesuffix("_ctld") for name in kind.__struct_fields__ if name.endswith("_ctld")]
    written = {stem: getattr(record, stem if hasattr(record, stem) else f"{stem}_pj") for stem in stems}
    return kind(record, usage=usage, **{f"{stem}_ctld": _by_id(view, text) for stem, text in written.items()})
