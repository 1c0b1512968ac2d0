"""The registry as a controller tells of it: to sshare, and to `scontrol show assoc_mgr`.

Usage is billed seconds since the beginning, those of running jobs included. The factors are Fair Tree's: among siblings
each has its part of the shares over its part of the usage, and users are ranked by walking the tree in that order.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import groupby
from typing import Any

from flurm.accounting import tres
from flurm.accounting.registry.draft import among, listed
from flurm.accounting.registry.shown import Shown
from flurm.bridge import rights
from flurm.bridge.calls import Answer
from flurm.bridge.context import Context
from flurm.core.jobs.accounts import association_of, cost_of
from flurm.core.records.enums import JobState
from flurm.core.records.registry import AS_PARENT, BILLING, STANDARD_TRES, Association, Registry
from protocol import messages as wire
from protocol.constants import INFINITE64, NO_VAL, NO_VAL64, MessageType, PrivateData

__all__ = ["assoc_mgr_info", "share_info"]

_IDS = range(1, len(STANDARD_TRES) + 1)
_ASSOCIATIONS, _USERS, _QOS = 1, 2, 4


class _Tree:
    """A cluster's associations with what each, and all below it, has used."""

    def __init__(self, context: Context) -> None:
        cluster, here = context.cluster, context.cluster.settings.cluster_name.lower()
        self.context, self.registry = context, cluster.registry if cluster.accounting.is_named else Registry()
        self.shown = Shown(self.registry)
        every = [row for row in self.registry.associations.values() if row.cluster == here]
        self.rows = sorted((row for row in every if not row.deleted), key=self.shown.place)
        self.used: dict[int, Counter[int]] = defaultdict(Counter)
        self.promised: dict[int, Counter[int]] = defaultdict(Counter)
        self.running: Counter[int] = Counter()
        for row in every:
            for each in self.registry.lineage(row):
                self.used[each.id].update(cluster.usage.get(row.id))
        for job in (job for job in map(cluster.jobs.__getitem__, cluster.active) if job.state is JobState.RUNNING):
            had = Counter(cost_of(job, context.now_s))
            for each in self.registry.lineage(association_of(cluster, job.spec, job.partition)):
                self.used[each.id].update(had)
                self.promised[each.id].update(Counter(cost_of(job, job.end_s)) - had)
                self.running[each.id] += 1
        self.children: dict[int, list[Association]] = defaultdict(list)
        for row in self.rows[1:]:
            if row.user or _shares(row) != AS_PARENT:
                self.children[self._parent(row).id].append(row)
        self._shares_below = {key: sum(_shares(r) % AS_PARENT for r in rows) for key, rows in self.children.items()}

    def _parent(self, row: Association) -> Association:
        _, *above = self.registry.lineage(row)
        return next((each for each in above if _shares(each) != AS_PARENT or not each.parent), row)

    def parts(self, row: Association) -> tuple[float, float, float]:
        """Of its siblings' shares, of their usage, and the one over the other."""
        parent = self._parent(row)
        if parent is row:
            return 0.0, 1.0, float(NO_VAL64)
        usage = self.used[row.id][BILLING] / (self.used[parent.id][BILLING] or 1)
        if _shares(row) == AS_PARENT:
            return self.parts(parent)[0], usage, math.inf
        shares = _shares(row) / (self._shares_below[parent.id] or 1)
        return shares, usage, shares / usage if usage else math.inf if shares else 0.0

    def factors(self) -> dict[int, float]:
        """Of users, from 1 down; equals have the same."""
        groups = list(self._ranked(self.rows[:1]))
        count, found = sum(map(len, groups)), dict[int, float]()
        for equals in groups:
            found |= dict.fromkeys(equals, 1 - len(found) / count)
        return found

    def _ranked(self, accounts: list[Association]) -> Iterator[list[int]]:
        rows = [(self.parts(row)[2], row) for each in accounts for row in self.children[each.id]]
        for _, pairs in groupby(sorted(rows, key=lambda pair: -pair[0]), lambda pair: pair[0]):
            equals = [row for _, row in pairs]
            below = self._ranked([row for row in equals if not row.user])
            if first := [*(row.id for row in equals if row.user), *next(below, ())]:
                yield first
            yield from below

    def seen(self, request: Any, *private: PrivateData) -> Iterator[Association]:
        """Those that are asked for; where they are private, the client's own and those that he looks after."""
        he, hides = self.registry.user_with(self.context.uid), any(rights.hides(self.context, each) for each in private)
        for row in self.rows:
            is_his = he is not None and (row.user == he.name or self.registry.coordinates(he, row.cluster, row.account))
            if (
                among(row.account, request.acct_list)
                and (not row.user or among(row.user, request.user_list))
                and (is_his or not hides)
            ):
                yield row


def _shares(row: Association) -> int:
    shares = row.limits.get("shares_raw")
    return shares if isinstance(shares, int) else 1


def _by_id(written: str | None) -> list[int]:
    return [tres.amounts(written).get(each, INFINITE64) for each in _IDS]


def share_info(request: wire.SharesRequest, context: Context) -> Answer:
    """REQUEST_SHARE_INFO."""
    tree, found = _Tree(context), []
    factors = tree.factors()
    for row in tree.seen(request, PrivateData.USAGE):
        used, (shares, usage, level), is_root = tree.used[row.id], tree.parts(row), not (row.user or row.parent)
        found.append(
            wire.AssocSharesObject(
                assoc_id=row.id,
                cluster=row.cluster,
                name=row.user or row.account,
                parent=row.account if row.user else row.parent or None,
                partition=row.partition or None,
                shares_norm=shares,
                shares_raw=NO_VAL if is_root else _shares(row),
                tres_run_secs=[tree.promised[row.id][each] for each in _IDS],
                tres_grp_mins=_by_id(tree.shown.association(row).grp_tres_mins),
                usage_efctv=usage,
                usage_norm=NO_VAL64 if is_root else used[BILLING] / (tree.used[tree.rows[0].id][BILLING] or 1),
                usage_raw=used[BILLING],
                usage_tres_raw=[str(used[each]) for each in _IDS],
                fs_factor=factors.get(row.id, 0.0),
                level_fs=level,
                user=int(bool(row.user)),
            )
        )
    return MessageType.RESPONSE_SHARE_INFO, wire.SharesResponse([*STANDARD_TRES] * bool(tree.rows), found or None)


def assoc_mgr_info(request: wire.AssocMgrInfoRequest, context: Context) -> Answer:
    """REQUEST_ASSOC_MGR_INFO."""
    tree, answer = _Tree(context), wire.AssocMgrInfoResponse([*STANDARD_TRES], [], [], [])
    here, nothing = context.cluster.settings.cluster_name.lower(), [0] * len(_IDS)
    for row in tree.seen(request, PrivateData.USAGE, PrivateData.USERS) if request.flags & _ASSOCIATIONS else ():
        used, (shares, usage, _) = tree.used[row.id], tree.parts(row)
        its = wire.DbAssocUsage(
            0, nothing, [tree.promised[row.id][each] for each in _IDS], shares_norm=shares, usage_efctv=f"{usage:f}",
            usage_norm="0", usage_raw=str(used[BILLING]), usage_tres_raw=[str(used[each]) for each in _IDS],
            used_jobs=tree.running[row.id], level_fs="0",
        )  # fmt: skip
        answer.assoc_list.append(_with_limits(wire.DbAssocWithUsage, tree.shown.association(row), its))
    for qos in listed(tree.registry.qos) if request.flags & _QOS else ():
        if among(qos.name, request.qos_list):
            unused = wire.DbQosUsage(0, 0, 0, nothing, nothing, usage_raw="0", usage_tres_raw=["0"] * len(_IDS))
            answer.qos_list.append(_with_limits(wire.DbQosWithUsage, tree.shown.qos(qos), unused))
    for user in listed(tree.registry.users) if request.flags & _USERS else ():
        if among(user.name, request.user_list) and (
            user.uid == context.uid or not rights.hides(context, PrivateData.USERS)
        ):
            answer.user_list.append(tree.shown.user(user, here))
    return MessageType.RESPONSE_ASSOC_MGR_INFO, answer


def _with_limits(kind: Any, record: Any, usage: Any) -> Any:
    stems = [name.removesuffix("_ctld") for name in kind.__struct_fields__ if name.endswith("_ctld")]
    written = {stem: getattr(record, stem if hasattr(record, stem) else f"{stem}_pj") for stem in stems}
    return kind(record, usage=usage, **{f"{stem}_ctld": _by_id(text) for stem, text in written.items()})
