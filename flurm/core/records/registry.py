"""The registry: who may be charged to what. Accounts form a tree on each cluster, and users hang in it.

An *association* is a place in that tree: an account's, or that of a user in an account, perhaps for one partition
only. Jobs are charged to one. What it does not say itself, it inherits. Rows are never taken out, only marked as
deleted, since the history goes on naming them. The rules by which they change are in `flurm.accounting.registry`.
"""

from collections.abc import Iterable, Iterator

from immutables import Map

from flurm.core.records.case import lowered
from flurm.core.records.record import Record

ROOT = "root"
CPU, MEMORY, ENERGY, NODE, BILLING, DISK, VIRTUAL_MEMORY, PAGES = range(1, 9)
STANDARD_TRES = ("cpu", "mem", "energy", "node", "billing", "fs/disk", "vmem", "pages")
NORMAL = 1
"""The QOS that every registry begins with."""
AS_PARENT = 0x7FFFFFFF
"""The shares of an association that has its parent's."""
LEVELS = {1: "None", 2: "Operator", 3: "Administrator"}
"""What a user can be made, as sacctmgr calls it."""
MOST_MEMBERS = 63
"""Of a federation: their numbers have six bits in a job's id."""
Limits = dict[str, int | float | dict[int, int]]
"""Those that are set, by their names on the wire; some are amounts by TRES id."""


class _Row(Record, frozen=True, tag=True, kw_only=True):
    deleted: bool = False


class _Named(_Row, frozen=True):
    name: str

    @property
    def key(self) -> str:
        """Its place in its table."""
        return self.name


class Tres(_Named, frozen=True):
    """Something that is counted: `cpu`, `gres/gpu`."""

    id: int


class Site(_Named, frozen=True):
    """A cluster, and where its controller was last heard from."""

    id: int = 0
    host: str = ""
    port: int = 0
    version: int = 0
    flags: int = 0
    classification: int = 0
    last_id: int = 0
    """Of its associations and keys."""
    is_away: bool = False
    """Its controller has hung up on the accounting daemon, and none has come since."""
    federation: str = ""
    fed_id: int = 0
    """Its number there, from 1."""
    fed_state: int = 0
    """As on the wire: 1 active or 2 inactive, plus 16 while it drains and 32 where it is to leave then."""
    features: tuple[str, ...] = ()
    """What `--cluster-constraint` may ask for."""


class Federation(_Named, frozen=True):
    """Clusters that share their jobs. Each says itself that it is a member."""

    flags: int = 0


class Account(_Named, frozen=True):
    """What is the same of an account on all clusters."""

    description: str = ""
    organization: str = ""


class User(_Named, frozen=True):
    """What is the same of a user on all clusters, and his defaults by cluster."""

    uid: int | None = None
    admin_level: int = 1
    coordinates: tuple[str, ...] = ()
    default_accounts: dict[str, str] = {}
    default_wckeys: dict[str, str] = {}


class Qos(_Named, frozen=True):
    """A quality of service."""

    id: int
    description: str = ""
    flags: int = 0
    preempts: tuple[int, ...] = ()
    preempt_mode: int = 0
    limits: Limits = {}


class SharedResource(_Named, frozen=True):
    """Licenses of a server, `name@server`, and how much of them each cluster is allowed."""

    id: int
    description: str = ""
    manager: str = ""
    count: int = 0
    last_consumed: int = 0
    flags: int = 0
    allowed: dict[str, int] = {}
    updated_s: int = 0


class Association(_Row, frozen=True):
    """A place in a cluster's tree."""

    cluster: str
    account: str
    user: str = ""
    partition: str = ""
    id: int = 0
    parent: str = ""
    """The account above an account."""
    qos: tuple[str, ...] = ()
    """Ids; with `+` or `-` before them they change what is inherited."""
    limits: Limits = {}
    comment: str = ""

    @property
    def key(self) -> str:
        """Its place in its table."""
        return _key(self.cluster, self.account, self.user, self.partition)


class WcKey(_Row, frozen=True):
    """A word by which a user may sort his work across accounts."""

    cluster: str
    user: str
    name: str
    id: int = 0

    @property
    def key(self) -> str:
        """Its place in its table."""
        return _key(self.cluster, self.user, self.name)


Row = Tres | Site | Federation | Account | User | Qos | SharedResource | Association | WcKey
TABLES: dict[type[Row], str] = {
    Tres: "tres", Site: "sites", Account: "accounts", User: "users", Qos: "qos", SharedResource: "resources",
    Association: "associations", WcKey: "wckeys", Federation: "federations",
}  # fmt: skip


class Registry(Record, frozen=True):
    """All rows, each in its table under its key. `version` rises with every change that is made final."""

    version: int = 0
    tres: Map[str, Tres] = Map()
    sites: Map[str, Site] = Map()
    accounts: Map[str, Account] = Map()
    users: Map[str, User] = Map()
    qos: Map[str, Qos] = Map()
    resources: Map[str, SharedResource] = Map()
    associations: Map[str, Association] = Map()
    wckeys: Map[str, WcKey] = Map()
    names: Map[int, str] = Map()
    """Who has had a uid last."""
    federations: Map[str, Federation] = Map()

    def with_rows(self, rows: Iterable[Row]) -> "Registry":
        """The same, with these in the places of their keys."""
        after = self
        for row in rows:
            table = TABLES[type(row)]
            after = after.with_(**{table: getattr(after, table).set(row.key, row)})
            if isinstance(row, User) and row.uid is not None and not row.deleted:
                after = after.with_(names=after.names.set(row.uid, row.name))
        return after

    def rows_since(self, before: "Registry") -> Iterator[Row]:
        """Those that are not in an earlier registry as they are here."""
        for table in TABLES.values():
            now, then = getattr(self, table), getattr(before, table)
            if now is not then:
                yield from (row for key, row in now.items() if then.get(key) != row)

    def has(self, row: Row) -> bool:
        """Whether there is one with its key that is not deleted."""
        known = getattr(self, TABLES[type(row)]).get(row.key)
        return known is not None and not known.deleted

    def members_of(self, federation: str) -> tuple[Site, ...]:
        """The clusters of a federation, by their names."""
        rows = (row for row in self.sites.values() if federation and row.federation == federation and not row.deleted)
        return tuple(sorted(rows, key=lambda row: row.name))

    def federation_of(self, cluster: str) -> tuple[Site, ...]:
        """A cluster and its siblings; none where it is in no federation."""
        own = self.sites.get(lowered(cluster))
        return self.members_of(own.federation) if own is not None and own.federation and not own.deleted else ()

    def user_with(self, uid: int) -> User | None:
        """Whose number that is."""
        user = self.users.get(self.names.get(uid, ""))
        return user if user is not None and user.uid == uid and not user.deleted else None

    def association(self, cluster: str, account: str, user: str = "", partition: str = "") -> Association | None:
        """Exactly that one, unless it is deleted."""
        found = self.associations.get(_key(cluster, account, user, partition))
        return None if found is None or found.deleted else found

    def lineage(self, first: Association | None) -> Iterator[Association]:
        """An association, and all above it up to the root."""
        each = first
        while each is not None:
            yield each
            each = self.associations.get(_key(each.cluster, each.account if each.user else each.parent, "", ""))

    def qos_of(self, association: Association) -> set[int]:
        """The ids of those that it may use."""
        ids: set[int] = set()
        for each in reversed(list(self.lineage(association))):
            ids = changed_ids(ids, each.qos)
        return ids

    def default_qos_of(self, association: Association) -> int:
        """The id that it, or the nearest above it, names as the default; 0 where none does."""
        named = (each.limits.get("def_qos_id") for each in self.lineage(association))
        return next((each for each in named if isinstance(each, int)), 0)

    def coordinates(self, user: User | None, cluster: str, account: str) -> bool:
        """Whether a user is a coordinator of an account, or of one above it."""
        above = self.lineage(self.association(cluster, account))
        return user is not None and any(each.account in user.coordinates for each in above)


def changed_ids(ids: set[int], words: tuple[str, ...]) -> set[int]:
    """Ids after such words as `Association.qos` has."""
    whole = {int(word) for word in words if word[0] not in "+-"}
    more, fewer = ({int(word[1:]) for word in words if word[0] == sign} for sign in "+-")
    return ((whole or ids) | more) - fewer - {0}


def _key(*parts: str) -> str:
    return "\t".join(parts)


FIRST = Registry().with_rows(
    (
        *(Tres(name, number) for number, name in enumerate(STANDARD_TRES, 1)),
        Qos("normal", NORMAL, "Normal QOS default"),
        Account(ROOT, "default root account", ROOT),
        User(ROOT, 0, admin_level=3),
    )
)
"""What there is before anybody has added anything."""


def with_site(registry: Registry, name: str) -> Registry:
    """The registry with a cluster in it, and the root of its tree. One that comes back has the ids that it had."""
    if registry.has(Site(name)):
        return registry
    root = registry.users[ROOT]
    tree = (Association(name, ROOT, id=1, qos=(str(NORMAL),)), Association(name, ROOT, ROOT, id=2))
    return registry.with_rows(
        (
            Site(name, last_id=registry.sites.get(name, Site(name, last_id=2)).last_id),
            *(each.with_(id=registry.associations.get(each.key, each).id) for each in tree),
            root.with_(deleted=False, default_accounts=root.default_accounts | {name: ROOT}),
        )
    )


def next_tres(registry: Registry, name: str) -> Tres | None:
    """A site's own TRES, numbered from 1001; None where it is there."""
    is_known = name.lower() in map(str.lower, registry.tres)
    return None if is_known else Tres(name, max(1000, *(each.id for each in registry.tres.values())) + 1)


def with_tres(registry: Registry, names: tuple[str, ...]) -> Registry:
    """The registry with these in it."""
    for name in names:
        if (new := next_tres(registry, name)) is not None:
            registry = registry.with_rows((new,))
    return registry
