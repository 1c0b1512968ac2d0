"""The user directory of a joined cluster: its users by name, and the accounts that each host has for them."""

from immutables import Map

from flurm.core.records.record import Record


class HostAccount(Record, frozen=True):
    """An ordinary account as one host knows it."""

    name: str
    uid: int
    home: str
    shell: str
    groups: tuple[tuple[str, int], ...]
    """(name, gid) pairs, with the primary group first."""


class HostReport(Record, frozen=True):
    """A host's latest report on its accounts."""

    role: str
    digest: str
    """Identifies the whole report, so that the host can tell whether it must send another."""
    table: str
    """The key of its accounts in `UserDirectory.tables`."""
    revision: int = 0
    """The `UserDirectory.revision` that the host has acted on."""
    problems: dict[str, str] = {}
    """Why the host could not add or remove a user, by name."""


class ClusterUser(Record, frozen=True):
    """A user's cluster uid, gid and home directory. They never change, and no other name ever gets the uid."""

    uid: int
    gid: int
    home: str
    revision: int = 0
    """The revision of the latest `flurm users add` or `remove`, or 0 if there was none."""
    is_removed: bool = False
    ssh_keys: tuple[str, ...] = ()
    deleted_on: tuple[str, ...] = ()
    """The hosts on which the loss of the account suspends the user's tokens and laptop logins."""


class UserDirectory(Record, frozen=True):
    """The cluster's users and groups, and each host's accounts."""

    users: Map[str, ClusterUser] = Map()
    groups: Map[str, int] = Map()
    """Cluster gids by group name."""
    hosts: Map[str, HostReport] = Map()
    tables: Map[str, tuple[HostAccount, ...]] = Map()
    """Accounts by their digest, so that hosts with equal accounts share them."""
    revision: int = 0
    """Increases with each `flurm users add` and `remove`."""

    def accounts_on(self, host: str) -> tuple[HostAccount, ...]:
        """Return the accounts of a host, which are none if it has not reported."""
        return self.tables[self.hosts[host].table] if host in self.hosts else ()
