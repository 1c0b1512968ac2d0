"""A client's uncommitted view of the registry, and helpers shared by the request handlers."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from flurm.accounting.event_types import AccountingEvent, FlurmEventType
from flurm.bridge.accounting.name_filters import NameList, capitalized_names, list_rows, lowercase_names
from flurm.core.outcome import AdminLevel
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.registry import Association, Registry, Row, User
from flurm.net.persistent import PersistentRpcError
from flurm.util.user_names import is_same_user
from protocol.constants import DbdMessageType as Dbd
from protocol.errno import Errno
from protocol.messages import DbdLines, DbTxn
from protocol.versions import NEWEST

MAX_NAME_LENGTH = 128


@dataclass
class RegistryTransaction:
    """An accounting client's uncommitted copy of the accounts, users, associations and QOS.

    It also has the client's identity and the events to commit. `private_data` holds the PrivateData values. `jobs_of`
    finds pending and running jobs by association, and `jobs_in` by QOS id.
    """

    registry: Registry
    uid: int = 0
    is_super_user: bool = True
    name: str = "root"
    version: int = NEWEST
    now_s: int = 0
    private_data: frozenset[str] = frozenset()
    uid_of: Callable[[str], int | None] = lambda name: None
    jobs_of: Callable[[Sequence[Association]], list[tuple[int, Association]]] = lambda associations: []
    jobs_in: Callable[[Sequence[int]], list[int]] = lambda qos_ids: []
    events: list[AccountingEvent] = field(default_factory=list)
    preserves_user_case: bool = False
    """Whether new users keep the capitals in their names (PreserveCaseUser). Lookups always ignore case."""
    provisional_account: str | None = None
    """The account into which `fair_sharing` puts new users. A user's next account replaces it as the default."""
    marks_coordinator_limits: bool = False
    """Whether `Association.coordinator_tres` can be stored."""
    has_disconnected: Callable[[], bool] = lambda: False
    """Tells whether the client has closed its connection, so that a long query can stop."""
    is_lab: bool = False
    """Whether the cluster has no slurm.conf, so that users are compared by name and command lines are private."""

    @property
    def user(self) -> User | None:
        """The client's accounting user, or None if no user has the client's uid."""
        return self.registry.user_by_uid(self.uid)

    @property
    def admin_level(self) -> int:
        """The client's AdminLevel."""
        return AdminLevel.SUPER_USER if self.is_super_user else (self.user or User("")).admin_level

    def is_hidden(self, category: str) -> bool:
        """Return whether PrivateData hides this category from the client."""
        return category in self.private_data and self.admin_level < AdminLevel.OPERATOR

    @cached_property
    def other_users_associations(self) -> frozenset[int]:
        """The IDs of the associations whose jobs are not the client's, even if they ran under the client's uid."""
        if not self.is_lab or self.name == str(self.uid):
            return frozenset()
        rows = self.registry.associations.values()
        return frozenset(row.id for row in rows if row.user != str(self.uid) and not is_same_user(row.user, self.name))

    def owns_job(self, uid: int, association_id: int) -> bool:
        """Return whether a job record is the client's, and not that of another user with the same uid."""
        return uid == self.uid and association_id not in self.other_users_associations

    def is_caller(self, name: str) -> bool:
        """Return whether `name` is the client's own user."""
        return self.user is not None and ascii_lower(self.user.name) == ascii_lower(name)

    @cached_property
    def _spellings(self) -> dict[str, set[str]]:
        """The user names with capitals that may be stored, by their lower-case form."""
        return capitalized_names(self.registry.users)

    def find_users(self, names: NameList, with_deleted: object = False) -> list[User]:
        """Return the users with these names in any case, or all users if there are no names."""
        users = self.registry.users
        keys = (key for name in lowercase_names(names) for key in (name, *self._spellings.get(name, ())))
        return list_rows({key: users[key] for key in keys if key in users} if names else users, with_deleted)

    def spell_new_user(self, name: str | None) -> str:
        """Return the name to store for a new or renamed user. Raises `PersistentRpcError` if it is invalid."""
        lower = validate_name(name)
        if not (name and self.preserves_user_case):
            return lower
        self._spellings.setdefault(lower, set()).add(name)
        return name

    def user_name(self, name: str | None) -> str:
        """Return the name under which a user is stored, or would be stored if added now."""
        existing = self.find_users([name])
        return existing[0].name if existing else self.spell_new_user(name)

    def ensure_user(self, name: str, admin_level: int = 1) -> str:
        """Add a user who does not exist yet, and return the stored name."""
        row = User(self.user_name(name))
        if not self.registry.has(row):
            row = row.with_(uid=self.uid_of(row.name), coordinates=self.registry.users.get(row.name, row).coordinates)
            self.update_row(Dbd.DBD_ADD_USERS, row, admin_level=admin_level)
        return row.name

    def can_manage(self, account: str, cluster: str | None = None) -> bool:
        """Return whether the client is an operator or coordinates the account.

        Without `cluster`, the client must coordinate it on every cluster that has it.
        """
        if self.admin_level >= AdminLevel.OPERATOR:
            return True
        clusters = [cluster] if cluster else self.clusters_with(account)
        return bool(clusters) and all(self.registry.is_coordinator(self.user, name, account) for name in clusters)

    def can_manage_any(self) -> bool:
        """Return whether the client is an operator or coordinates at least one account."""
        return self.admin_level >= AdminLevel.OPERATOR or bool(self.user and self.user.coordinates)

    def clusters_with(self, account: str) -> list[str]:
        """Return the clusters on which the account has an association."""
        return [cluster for cluster in self.registry.sites if self.registry.association(cluster, account)]

    def put(self, *rows: Row) -> None:
        """Insert or replace accounting entities without a record in `sacctmgr list transactions`."""
        self.registry = self.registry.with_rows(rows)

    def allocate_id(self, cluster: str) -> int:
        """Allocate the cluster's next association or wckey id."""
        row = self.registry.sites[cluster]
        self.put(row.with_(last_id=row.last_id + 1))
        return row.last_id + 1

    def log_action(self, action: int, where: str, info: object = "", **subjects: Any) -> None:
        """Add a record for `sacctmgr list transactions`.

        `action` is the DBD message type, `where` names the changed entity, and `info` describes the change. `subjects`
        sets further fields such as `accts`, `users` and `clusters`.
        """
        fields: Any = {"actor_name": self.name, "timestamp": self.now_s, "id": self.registry.version + 1} | subjects
        self.events.append(
            (FlurmEventType.TRANSACTION, DbTxn(action=action, where_query=where, set_info=str(info), **fields))
        )

    def update_row(self, action: int, row: Row, **values: Any) -> None:
        """Store an accounting entity with the given field values, and log the ones that changed.

        `sacctmgr list transactions` shows them under `action`, the request's DBD message type.
        """
        new = {name: value for name, value in values.items() if getattr(row, name) != value}
        self.put(row.with_(**new))
        key_by_kind = {str(row.__struct_config__.tag).lower(): row.key}
        self.log_action(
            action,
            " ".join(row.key.split()),
            ", ".join(f"{name}={_format_sql_value(value)}" for name, value in _flatten_changes(row, new).items()),
            accts=getattr(row, "account", key_by_kind.get("account")),
            users=getattr(row, "user", key_by_kind.get("user")),
            clusters=getattr(row, "cluster", key_by_kind.get("site")),
        )


def validate_name(name: str | None) -> str:
    """Return the name of a new account, user or other accounting entity in lower case.

    Raises `PersistentRpcError` if it is empty, too long or not printable.
    """
    if not name or len(name) > MAX_NAME_LENGTH or not name.isprintable():
        raise PersistentRpcError(Errno.ESLURM_BAD_NAME, f"A name must have 1 to {MAX_NAME_LENGTH} printable characters")
    return ascii_lower(name)


def list_reply(items: Iterable[str], error: int = 0) -> DbdLines:
    """Build a reply that lists the changed items or, with `error`, those that block the change."""
    return DbdLines(list(items), error)


def access_denied_error(text: str = "Your user doesn't have privilege to perform this action") -> PersistentRpcError:
    """Return an ESLURM_ACCESS_DENIED error."""
    return PersistentRpcError(Errno.ESLURM_ACCESS_DENIED, text)


def no_change_error(text: str = "Request didn't affect anything") -> PersistentRpcError:
    """Return the error for a request that changes nothing."""
    return PersistentRpcError(Errno.SLURM_NO_CHANGE_IN_DATA, text)


def _flatten_changes(row: Row, new: dict[str, Any]) -> dict[str, Any]:
    """Return an accounting entity's `new` field values with each changed limit as its own entry.

    A removed limit is None.
    """
    before = getattr(row, "limits", {})
    after = new.get("limits", before)
    limits = {name: after.get(name) for name in sorted({*before, *after}) if before.get(name) != after.get(name)}
    return limits | {name: value for name, value in new.items() if name != "limits"}


def _format_sql_value(value: object) -> str:
    """Format a value as in slurmdbd's transaction log, which scripts parse: `5`, `'1=4,2=800'`, `NULL`."""
    match value:
        case None:
            return "NULL"
        case int() | float():
            return str(+value)  # unary plus turns bools and flags into numbers
        case Mapping():
            return _format_sql_value(tuple(f"{key}={item}" for key, item in value.items()))
        case tuple():
            return _format_sql_value(",".join(map(str, value)))
    return f"'{value}'"
