"""Rows of the registry as clients and controllers read them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property

from flurm.accounting.registry import limits, unknown_tres
from flurm.core.records.memo import Memo
from flurm.core.records.registry import (
    ROOT,
    Association,
    Federation,
    Qos,
    Registry,
    SharedResource,
    Site,
    Tres,
    User,
    WcKey,
)
from protocol import messages as wire
from protocol.constants import NO_VAL, SELECT_CONS_TRES
from protocol.dbd_constants import ResourceType
from protocol.versions import OLDEST, Version
from protocol.wire import Bits

__all__ = ["Shown", "resource", "tres"]

_SPANS = Memo[None, dict[str, list[int]]]("associations")


class Shown:
    """One registry, for a client of `version` where that is known; what many rows need is worked out once."""

    def __init__(self, registry: Registry, version: int = OLDEST) -> None:
        self._registry, self._version = registry, version

    def path(self, row: Association) -> str:
        """From the root to an association, `/science/physics/0-alice/`: by it users sort before accounts."""
        accounts = [each.account for each in self._registry.lineage(row) if each.parent]
        parts = (*reversed(accounts), row.user and f"0-{row.user}", row.partition)
        return "/" + "".join(f"{part}/" for part in parts if part)

    def place(self, row: Association) -> tuple[str, list[str]]:
        """To sort by: each comes before all that are below it."""
        return row.cluster, self.path(row).split("/")

    def span(self, row: Association) -> list[int]:
        """Two numbers between which lie those of all below it: the tree as 22.05 knows it. Each change has all
        numbered anew, which the releases are spared that are not sent them."""
        return self._spans[row.key] if self._version <= Version.V23_02 else [NO_VAL, NO_VAL]

    @cached_property
    def _spans(self) -> dict[str, list[int]]:
        known = _SPANS.of(self._registry)
        if None not in known:
            known[None] = self._numbered()
        return known[None]

    def _numbered(self) -> dict[str, list[int]]:
        spans: dict[str, list[int]] = {}
        for number, row in enumerate(sorted(self._registry.associations.values(), key=self.place)):
            lineage = list(self._registry.lineage(row))
            left = 2 * number + 2 - len(lineage)
            for height, each in enumerate(lineage, 1):
                spans.setdefault(each.key, [left, 0])[1] = left + height
        return spans

    @cached_property
    def _children(self) -> dict[tuple[str, str], list[str]]:
        children = defaultdict(list)
        for row in self._registry.associations.values():
            if not (row.user or row.deleted):
                children[row.cluster, row.parent].append(row.account)
        return children

    def _below(self, account: str) -> Iterator[str]:
        """Itself and the accounts below it, on any cluster."""
        yield account
        for cluster in self._registry.sites:
            level = [account]
            while level := [child for each in level for child in self._children.get((cluster, each), ())]:
                yield from level

    def association(self, row: Association, *, inherits: bool = True, raw_qos: bool = False) -> wire.DbAssocMembers:
        """With what it inherits, unless that is not wanted."""
        lineage, user = list(self._registry.lineage(row)), self._registry.users.get(row.user, User(""))
        holding = limits.inherited(each.limits for each in lineage) if inherits else row.limits
        qos = row.qos if raw_qos or not inherits else map(str, sorted(self._registry.qos_of(row)))
        left, right = self.span(row)
        return wire.DbAssocMembers(
            acct=row.account,
            cluster=row.cluster,
            comment=row.comment or None,
            flags=int(row.deleted),
            id=row.id,
            is_def=int(user.default_accounts.get(row.cluster) == row.account),
            lft=left,
            rgt=right,
            lineage=self.path(row),
            parent_acct=row.parent or None,
            parent_id=lineage[1].id if lineage[1:] else 0,
            partition=row.partition or None,
            qos_list=[each for each in qos if each != "0"],
            uid=_uid(user),
            user=row.user or None,
            **limits.shown(unknown_tres.omit(holding, self._registry), wire.DbAssocMembers),
        )

    def cluster(self, row: Site) -> wire.DbCluster:
        """One whose controller is away has no address, so that clients pass it over."""
        root = self._registry.associations.get(Association(row.name, ROOT).key)
        return wire.DbCluster(
            classification=row.classification,
            control_host="" if row.is_away else row.host,
            control_port=0 if row.is_away else row.port,
            dimensions=1,
            fed_feature_list=[*row.features] or None,
            fed_name=row.federation,
            fed_id=row.fed_id,
            fed_state=row.fed_state,
            flags=row.flags,
            id=row.id,
            name=row.name,
            plugin_id_select=SELECT_CONS_TRES,
            root_assoc=wire.DbAssocMembers() if root is None else self.association(root),
            rpc_version=row.version,
        )

    def federation(self, row: Federation) -> wire.DbFederation:
        """With its clusters."""
        return wire.DbFederation(1, row.name, row.flags, [*map(self.cluster, self._registry.members_of(row.name))])

    def coordinated(self, user: User) -> list[wire.DbCoord]:
        """The accounts that a user looks after, those below them too."""
        names = {name for each in user.coordinates for name in self._below(each)}
        return [wire.DbCoord(name, int(name in user.coordinates)) for name in sorted(names)]

    def user(self, row: User, cluster: str = "") -> wire.DbUser:
        """With his defaults on a cluster, if one is named."""
        return wire.DbUser(
            admin_level=row.admin_level,
            coord_accts=self.coordinated(row),
            default_acct=row.default_accounts.get(cluster),
            default_wckey=row.default_wckeys.get(cluster),
            flags=int(row.deleted),
            name=row.name,
            uid=_uid(row),
        )

    def wckey(self, row: WcKey) -> wire.DbWckey:
        """A key."""
        user = self._registry.users.get(row.user, User(""))
        is_default = user.default_wckeys.get(row.cluster) == row.name
        return wire.DbWckey(
            None, row.cluster, int(row.deleted), row.id, int(is_default), row.name, _uid(user), row.user
        )

    def qos(self, row: Qos) -> wire.DbQos:
        """A QOS."""
        size = max(each.id for each in self._registry.qos.values()) + 1
        return wire.DbQos(
            description=row.description,
            id=row.id,
            flags=row.flags,
            name=row.name,
            preempt_bitstr=Bits(size, sum(1 << each for each in row.preempts)) if row.preempts else None,
            preempt_mode=row.preempt_mode,
            **limits.shown(unknown_tres.omit(row.limits, self._registry), wire.DbQos),
        )


def tres(row: Tres, count: int = 0, seconds: int = 0) -> wire.DbTresNoalloc:
    """So much of it, or so many seconds."""
    kind, _, name = row.name.partition("/")
    return wire.DbTresNoalloc(seconds, count, row.id, name or None, kind)


def resource(row: SharedResource, clusters: list[str] | None) -> wire.DbRes:
    """With what these clusters are allowed."""
    name, _, server = row.name.partition("@")
    parts = [wire.DbClusRes(each, min(row.allowed[each], 100), row.allowed[each]) for each in clusters or ()]
    return wire.DbRes(
        clus_res_list=parts or None,
        count=row.count,
        description=row.description,
        flags=row.flags,
        id=row.id,
        manager=row.manager or None,
        name=name,
        percent_used=min(sum(row.allowed.values()), 100),
        allocated=sum(row.allowed.values()),
        last_consumed=row.last_consumed,
        last_update=row.updated_s,
        server=server,
        type=ResourceType.LICENSE,
    )


def _uid(user: User) -> int:
    return NO_VAL if user.uid is None else user.uid
