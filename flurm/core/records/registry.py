"""The accounting registry: clusters, accounts, users, associations, QOS and related rows.

Associations form a tree on each cluster. Each represents an account, or a user in an account (optionally for one
partition), and inherits unset values from its parent. Jobs are charged to an association.

Rows are marked as deleted but never removed, because the job history still refers to them. The rules for changing them
are in `flurm.accounting.registry`.
"""

from collections.abc import Iterable, Iterator

import msgspec
from immutables import Map

from flurm.core.records.name_case import ascii_lower
from flurm.core.records.record import Record

ROOT = "root"
CPU, MEMORY, ENERGY, NODE, BILLING, DISK, VIRTUAL_MEMORY, PAGES = range(1, 9)
STANDARD_TRES = ("cpu", "mem", "energy", "node", "billing", "fs/disk", "vmem", "pages")
GPU_USAGE_TRES = ("gres/gpumem", "gres/gpuutil")
"""TRES that are measured but never allocated. Their IDs differ between clusters."""
NORMAL_QOS_ID = 1
"""The ID of the QOS that every registry starts with."""
SHARES_USE_PARENT = 0x7FFFFFFF
"""The shares value that means Fairshare=parent."""
ADMIN_LEVELS = {1: "None", 2: "Operator", 3: "Administrator"}
"""Admin level names as sacctmgr prints them."""
MAX_FEDERATION_MEMBERS = 63
"""The cluster ID occupies six bits of a federated job ID."""
Limits = dict[str, int | float | dict[int, int]]
"""The limits that are set, by wire name. TRES limits map TRES IDs to amounts."""


class _Row(Record, frozen=True, tag=True, kw_only=True):
    """Base class of the records that sacctmgr manages, which are marked deleted but never removed."""

    deleted: bool = False


class _NamedRow(_Row, frozen=True):
    """An accounting record keyed by its name, such as an account, a user or a QOS."""

    name: str

    @property
    def key(self) -> str:
        """The row's key in its table."""
        return self.name


class Tres(_NamedRow, frozen=True):
    """A trackable resource (TRES), such as `cpu` or `gres/gpu`."""

    id: int


class ClusterRecord(_NamedRow, frozen=True, tag="Site"):
    """A cluster as defined in accounting, with the last known address of its controller."""

    id: int = 0
    host: str = ""
    port: int = 0
    version: int = 0
    flags: int = 0
    classification: int = 0
    last_id: int = 0
    """The last ID assigned to one of the cluster's associations or wckeys."""
    is_disconnected: bool = msgspec.field(default=False, name="is_away")
    """Whether the controller has disconnected from the accounting daemon and none has connected since."""
    federation: str = ""
    fed_id: int = 0
    """The cluster's ID in its federation, starting at 1."""
    fed_state: int = 0
    """The wire value: 1 (active) or 2 (inactive), plus 16 while draining and 32 if it leaves afterwards."""
    features: tuple[str, ...] = ()
    """The features that `--cluster-constraint` can request."""


class Federation(_NamedRow, frozen=True):
    """A group of clusters that share jobs. Membership is stored in `ClusterRecord.federation`."""

    flags: int = 0


class Account(_NamedRow, frozen=True):
    """The cluster-independent attributes of an account."""

    description: str = ""
    organization: str = ""


class User(_NamedRow, frozen=True):
    """The cluster-independent attributes of a user, and the user's defaults for each cluster."""

    uid: int | None = None
    admin_level: int = 1
    coordinates: tuple[str, ...] = ()
    default_accounts: dict[str, str] = {}
    default_wckeys: dict[str, str] = {}

    @property
    def is_privileged(self) -> bool:
        """Whether the user is an operator, administrator or coordinator."""
        return self.admin_level > 1 or bool(self.coordinates)


class Qos(_NamedRow, frozen=True):
    """A quality of service."""

    id: int
    description: str = ""
    flags: int = 0
    preempts: tuple[int, ...] = ()
    preempt_mode: int = 0
    limits: Limits = {}


class SharedResource(_NamedRow, frozen=True):
    """A remote license, `name@server`, and the amount that each cluster may use."""

    id: int
    description: str = ""
    manager: str = ""
    count: int = 0
    last_consumed: int = 0
    flags: int = 0
    allowed: dict[str, int] = {}
    updated_s: int = 0


class Association(_Row, frozen=True):
    """An account, or a user in an account, in one cluster's association tree."""

    cluster: str
    account: str
    user: str = ""
    partition: str = ""
    id: int = 0
    parent: str = ""
    """The parent account, for an account association."""
    qos: tuple[str, ...] = ()
    """QOS IDs. A `+` or `-` prefix modifies the inherited set."""
    limits: Limits = {}
    comment: str = ""
    coordinator_tres: tuple[int, ...] = ()
    """The TRES whose GrpTRES a coordinator set. They are no quota (`flurm.core.policy.quotas`)."""

    @property
    def key(self) -> str:
        """The row's table key, built from cluster, account, user and partition."""
        return _join_key(self.cluster, self.account, self.user, self.partition)


class WcKey(_Row, frozen=True):
    """A workload characterization key, which groups a user's jobs across accounts."""

    cluster: str
    user: str
    name: str
    id: int = 0

    @property
    def key(self) -> str:
        """The row's table key, built from cluster, user and name."""
        return _join_key(self.cluster, self.user, self.name)


Row = Tres | ClusterRecord | Federation | Account | User | Qos | SharedResource | Association | WcKey
TABLES: dict[type[Row], str] = {
    Tres: "tres", ClusterRecord: "sites", Account: "accounts", User: "users", Qos: "qos", SharedResource: "resources",
    Association: "associations", WcKey: "wckeys", Federation: "federations",
}  # fmt: skip


class Registry(Record, frozen=True):
    """The records that sacctmgr manages: clusters, accounts, users, associations, QOS and so on.

    `version` increases with each committed change.
    """

    version: int = 0
    tres: Map[str, Tres] = Map()
    sites: Map[str, ClusterRecord] = Map()
    accounts: Map[str, Account] = Map()
    users: Map[str, User] = Map()
    qos: Map[str, Qos] = Map()
    resources: Map[str, SharedResource] = Map()
    associations: Map[str, Association] = Map()
    wckeys: Map[str, WcKey] = Map()
    names: Map[int, str] = Map()
    """The most recent user name for each uid."""
    federations: Map[str, Federation] = Map()

    def with_rows(self, rows: Iterable[Row]) -> Registry:
        """Return a copy with these accounting records (accounts, users, QOS ...) inserted or replaced."""
        updated = self
        for row in rows:
            table = TABLES[type(row)]
            updated = updated.with_(**{table: getattr(updated, table).set(row.key, row)})
            if isinstance(row, User) and row.uid is not None and not row.deleted:
                updated = updated.with_(names=updated.names.set(row.uid, row.name))
        return updated

    def rows_since(self, before: Registry) -> Iterator[Row]:
        """Yield the accounting records (accounts, users, QOS ...) added or changed since `before`."""
        for table in TABLES.values():
            new_rows, old_rows = getattr(self, table), getattr(before, table)
            if new_rows is not old_rows:
                yield from (row for key, row in new_rows.items() if old_rows.get(key) != row)

    def has(self, row: Row) -> bool:
        """Return whether an accounting record of the same type and key exists and is not deleted."""
        existing = getattr(self, TABLES[type(row)]).get(row.key)
        return existing is not None and not existing.deleted

    def members_of(self, federation: str) -> tuple[ClusterRecord, ...]:
        """Return the clusters of a federation, sorted by name."""
        rows = (row for row in self.sites.values() if federation and row.federation == federation and not row.deleted)
        return tuple(sorted(rows, key=lambda row: row.name))

    def federation_of(self, cluster: str) -> tuple[ClusterRecord, ...]:
        """Return all members of a cluster's federation, including itself; empty if it has none."""
        site = self.sites.get(ascii_lower(cluster))
        return self.members_of(site.federation) if site is not None and site.federation and not site.deleted else ()

    def user_by_uid(self, uid: int) -> User | None:
        """Return the user with this uid, or None if unknown or deleted."""
        user = self.users.get(self.names.get(uid, ""))
        return user if user is not None and user.uid == uid and not user.deleted else None

    def association(self, cluster: str, account: str, user: str = "", partition: str = "") -> Association | None:
        """Return the association that matches exactly, or None if it is missing or deleted."""
        row = self.associations.get(_join_key(cluster, account, user, partition))
        return None if row is None or row.deleted else row

    def lineage(self, first: Association | None) -> Iterator[Association]:
        """Yield an association and then its ancestors up to the root."""
        current = first
        while current is not None:
            yield current
            current = self.associations.get(
                _join_key(current.cluster, current.account if current.user else current.parent, "", "")
            )

    def allowed_qos_ids(self, association: Association) -> set[int]:
        """Return the IDs of the QOS that an association may use, including inherited ones."""
        ids: set[int] = set()
        for ancestor in reversed(list(self.lineage(association))):
            if ancestor.qos:
                ids = apply_id_changes(ids, ancestor.qos)
        return ids

    def default_qos_of(self, association: Association) -> int:
        """Return an association's own or inherited default QOS ID, or 0 if there is none."""
        defaults = (item.limits.get("def_qos_id") for item in self.lineage(association))
        return next((item for item in defaults if isinstance(item, int)), 0)

    def is_coordinator(self, user: User | None, cluster: str, account: str) -> bool:
        """Return whether a user is a coordinator of an account or of one of its ancestors."""
        ancestors = self.lineage(self.association(cluster, account))
        return user is not None and any(row.account in user.coordinates for row in ancestors)


def apply_id_changes(ids: set[int], tokens: tuple[str, ...]) -> set[int]:
    """Return an ID set after applying tokens: `+id` adds, `-id` removes, and plain IDs replace the set."""
    replacement = {int(token) for token in tokens if token[0] not in "+-"}
    added, removed = ({int(token[1:]) for token in tokens if token[0] == sign} for sign in "+-")
    return ((replacement or ids) | added) - removed - {0}


def _join_key(*parts: str) -> str:
    """Join names with tabs to form the table key of an association or wckey."""
    return "\t".join(parts)


INITIAL_REGISTRY = Registry().with_rows(
    (
        *(Tres(name, number) for number, name in enumerate(STANDARD_TRES, 1)),
        Qos("normal", NORMAL_QOS_ID, "Normal QOS default"),
        Account(ROOT, "default root account", ROOT),
        User(ROOT, 0, admin_level=3),
    )
)
"""The default contents of a new registry."""


def with_cluster(registry: Registry, name: str) -> Registry:
    """Return the registry with a cluster and its root associations added.

    A previously deleted cluster gets its old IDs back.
    """
    if registry.has(ClusterRecord(name)):
        return registry
    root = registry.users[ROOT]
    tree = (Association(name, ROOT, id=1, qos=(str(NORMAL_QOS_ID),)), Association(name, ROOT, ROOT, id=2))
    return registry.with_rows(
        (
            ClusterRecord(name, last_id=registry.sites.get(name, ClusterRecord(name, last_id=2)).last_id),
            *(row.with_(id=registry.associations.get(row.key, row).id) for row in tree),
            root.with_(deleted=False, default_accounts=root.default_accounts | {name: ROOT}),
        )
    )


def new_tres(registry: Registry, name: str) -> Tres | None:
    """Return a row for a site-defined TRES with the next ID from 1001, or None if it already exists."""
    is_known = name.lower() in map(str.lower, registry.tres)
    return None if is_known else Tres(name, max(1000, *(row.id for row in registry.tres.values())) + 1)


def with_tres(registry: Registry, names: tuple[str, ...]) -> Registry:
    """Return the registry with any missing TRES of these names added."""
    for name in names:
        if (new := new_tres(registry, name)) is not None:
            registry = registry.with_rows((new,))
    return registry
