"""Converts registry rows to the wire records that clients and controllers read."""

from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property

from flurm.bridge.accounting import limits, unknown_tres
from flurm.core.records.registry import (
    ROOT,
    Association,
    ClusterRecord,
    Federation,
    Qos,
    Registry,
    SharedResource,
    User,
    WcKey,
)
from flurm.core.records.state_cache import StateCache
from protocol import messages as wire
from protocol.constants import NO_VAL, SELECT_CONS_TRES
from protocol.dbd_constants import ClusterFlag, ResourceType
from protocol.versions import OLDEST, Version
from protocol.wire import Bits

_BOUNDS_CACHE = StateCache[None, dict[str, list[int]]]("associations")


class RegistryView:
    """A converter of stored associations, users, QOS and clusters to slurmdbd protocol records.

    It serves one protocol version and caches data about the association tree.
    """

    def __init__(self, registry: Registry, version: int = OLDEST) -> None:
        """Prepare to convert the accounting entities in `registry` for Slurm protocol `version`."""
        self._registry, self._version = registry, version

    def lineage_path(self, row: Association) -> str:
        """Return an association's path, such as `/science/physics/0-alice/`, in which users sort before accounts."""
        accounts = [ancestor.account for ancestor in self._registry.lineage(row) if ancestor.parent]
        parts = (*reversed(accounts), row.user and f"0-{row.user}", row.partition)
        return "/" + "".join(f"{part}/" for part in parts if part)

    def sort_key(self, row: Association) -> tuple[str, list[str]]:
        """Return a key that sorts each association before its descendants."""
        return row.cluster, self.lineage_path(row).split("/")

    def nested_set_bounds(self, row: Association) -> list[int]:
        """Return the association's `[lft, rgt]`, which enclose those of its descendants.

        Every change renumbers the whole tree, so releases after 23.02, which do not use the numbers, get NO_VAL.
        """
        return self._bounds[row.key] if self._version <= Version.V23_02 else [NO_VAL, NO_VAL]

    @cached_property
    def _bounds(self) -> dict[str, list[int]]:
        """The cached `[lft, rgt]` of every association, by key."""
        cache = _BOUNDS_CACHE.for_state(self._registry)
        if None not in cache:
            cache[None] = self._compute_bounds()
        return cache[None]

    def _compute_bounds(self) -> dict[str, list[int]]:
        """Compute the nested set numbers `[lft, rgt]` of every association."""
        bounds: dict[str, list[int]] = {}
        for number, row in enumerate(sorted(self._registry.associations.values(), key=self.sort_key)):
            lineage = list(self._registry.lineage(row))
            left = 2 * number + 2 - len(lineage)
            for height, ancestor in enumerate(lineage, 1):
                bounds.setdefault(ancestor.key, [left, 0])[1] = left + height
        return bounds

    @cached_property
    def _children(self) -> dict[tuple[str, str], list[str]]:
        """The names of subaccounts by `(cluster, parent account)`."""
        children = defaultdict(list)
        for row in self._registry.associations.values():
            if not (row.user or row.deleted):
                children[row.cluster, row.parent].append(row.account)
        return children

    def _account_subtree(self, account: str) -> Iterator[str]:
        """Yield an account and its descendant accounts on all clusters."""
        yield account
        for cluster in self._registry.sites:
            level = [account]
            while level := [child for parent in level for child in self._children.get((cluster, parent), ())]:
                yield from level

    def association(self, row: Association, *, inherits: bool = True, raw_qos: bool = False) -> wire.DbAssocMembers:
        """Return an association's slurmdbd record, with inherited limits and QOS if `inherits` is set.

        With `raw_qos`, the QOS list is the association's own, as stored, even if limits are inherited.
        """
        lineage, user = list(self._registry.lineage(row)), self._registry.users.get(row.user, User(""))
        effective = limits.with_inherited(item.limits for item in lineage) if inherits else row.limits
        qos = row.qos if raw_qos or not inherits else map(str, sorted(self._registry.allowed_qos_ids(row)))
        left, right = self.nested_set_bounds(row)
        return wire.DbAssocMembers(
            acct=row.account,
            cluster=row.cluster,
            comment=row.comment or None,
            flags=int(row.deleted),
            id=row.id,
            is_def=int(user.default_accounts.get(row.cluster) == row.account),
            lft=left,
            rgt=right,
            lineage=self.lineage_path(row),
            parent_acct=row.parent or None,
            parent_id=lineage[1].id if lineage[1:] else 0,
            partition=row.partition or None,
            qos_list=[item for item in qos if item != "0"],
            uid=_uid(user),
            user=row.user or None,
            **limits.to_wire_fields(unknown_tres.omit(effective, self._registry), wire.DbAssocMembers),
        )

    def cluster(self, row: ClusterRecord) -> wire.DbCluster:
        """Return a cluster's wire record. An offline cluster has no address, so that clients skip it."""
        root = self._registry.associations.get(Association(row.name, ROOT).key)
        return wire.DbCluster(
            classification=row.classification,
            control_host="" if row.is_disconnected else row.host,
            control_port=0 if row.is_disconnected else row.port,
            dimensions=1,
            fed_feature_list=[*row.features] or None,
            fed_name=row.federation,
            fed_id=row.fed_id,
            fed_state=row.fed_state,
            flags=row.flags | (ClusterFlag.DELETED if row.deleted and self._version >= Version.V26_05 else 0),
            id=row.id,
            name=row.name,
            plugin_id_select=SELECT_CONS_TRES,
            root_assoc=wire.DbAssocMembers() if root is None else self.association(root),
            rpc_version=row.version,
        )

    def federation(self, row: Federation) -> wire.DbFederation:
        """Return a federation's wire record with its member clusters."""
        return wire.DbFederation(1, row.name, row.flags, [*map(self.cluster, self._registry.members_of(row.name))])

    def coordinated_accounts(self, user: User) -> list[wire.DbCoord]:
        """Return the accounts that a user coordinates, including their subaccounts."""
        names = {name for account in user.coordinates for name in self._account_subtree(account)}
        return [wire.DbCoord(name, int(name in user.coordinates)) for name in sorted(names)]

    def user(self, row: User, cluster: str = "") -> wire.DbUser:
        """Return a user's wire record, with the defaults for `cluster` if one is given."""
        return wire.DbUser(
            admin_level=row.admin_level,
            coord_accts=self.coordinated_accounts(row),
            default_acct=row.default_accounts.get(cluster),
            default_wckey=row.default_wckeys.get(cluster),
            flags=int(row.deleted),
            name=row.name,
            uid=_uid(row),
        )

    def wckey(self, row: WcKey) -> wire.DbWckey:
        """Return a wckey's wire record."""
        user = self._registry.users.get(row.user, User(""))
        is_default = user.default_wckeys.get(row.cluster) == row.name
        return wire.DbWckey(
            None, row.cluster, int(row.deleted), row.id, int(is_default), row.name, _uid(user), row.user
        )

    def qos(self, row: Qos) -> wire.DbQos:
        """Return the wire record of a QOS."""
        size = max(other.id for other in self._registry.qos.values()) + 1
        return wire.DbQos(
            description=row.description,
            id=row.id,
            flags=row.flags,
            name=row.name,
            preempt_bitstr=Bits(size, sum(1 << other for other in row.preempts)) if row.preempts else None,
            preempt_mode=row.preempt_mode,
            **limits.to_wire_fields(unknown_tres.omit(row.limits, self._registry), wire.DbQos),
        )


def resource_record(row: SharedResource, clusters: list[str] | None) -> wire.DbRes:
    """Return the `sacctmgr show resource` record of a license, with the given clusters' shares."""
    name, _, server = row.name.partition("@")
    shares = [
        wire.DbClusRes(cluster, min(row.allowed[cluster], 100), row.allowed[cluster]) for cluster in clusters or ()
    ]
    return wire.DbRes(
        clus_res_list=shares or None,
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
    """Return an accounting user's uid, or NO_VAL if it is unknown."""
    return NO_VAL if user.uid is None else user.uid
