"""Lookups in the user directory: users by cluster uid, where they have accounts, and each host's view of the ids."""

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import NamedTuple

from flurm.core.records.cluster import Cluster
from flurm.core.records.state_cache import StateCache
from flurm.core.records.users import HostAccount, UserDirectory
from flurm.util.user_names import NO_ACCOUNT_ID

_STAND_IN_OFFSET, _ID_MASK = 1 << 30, (1 << 31) - 1
_MAX_VIEWS = 4096


class IdMap:
    """The correspondence between cluster uids, or gids, and those of one host. Other numbers stand for themselves."""

    def __init__(self, host_ids: Mapping[int, int], cluster_ids: Collection[int]) -> None:
        """Relate the keys of `host_ids` to its values. The rest of `cluster_ids` have no account on the host."""
        used, absent = set(host_ids.values()), [number for number in cluster_ids if number not in host_ids]
        # The host would print the name of its own account with that number.
        stand_ins = {number: (number + _STAND_IN_OFFSET) & _ID_MASK for number in absent if number in used}
        self.changed = stand_ins | {number: local for number, local in host_ids.items() if number != local}
        # A number that the host has not reported may be a new account there, but never the cluster's user.
        self._to_cluster = dict.fromkeys(cluster_ids, NO_ACCOUNT_ID)
        self._to_cluster |= {local: number for number, local in (*stand_ins.items(), *host_ids.items())}

    def to_host(self, number: int) -> int:
        """Return the host's id for a cluster id."""
        return self.changed.get(number, number)

    def to_cluster(self, number: int) -> int:
        """Return the cluster id for one of the host's ids."""
        return self._to_cluster.get(number, number)


class HostView(NamedTuple):
    """The uids and gids by which the programs on one host know the cluster's users and groups."""

    uids: IdMap
    gids: IdMap

    @property
    def differs(self) -> bool:
        """Whether any cluster id is another number on the host."""
        return bool(self.uids.changed or self.gids.changed)


SAME_IDS = HostView(IdMap({}, ()), IdMap({}, ()))


class UserIndex:
    """The tables that are derived from one `UserDirectory`. Thread-safe."""

    def __init__(self, directory: UserDirectory) -> None:
        """Index a directory."""
        self.directory = directory
        self.user_names = {user.uid: name for name, user in directory.users.items()}
        self.group_names = {gid: name for name, gid in directory.groups.items()}
        self.accounts: dict[str, dict[str, HostAccount]] = defaultdict(dict)
        """Each user's accounts by the key of their table, those of controllers first."""
        reports = sorted((report.role, report.table) for report in directory.hosts.values())
        for table in dict.fromkeys(table for _, table in reports):
            for account in directory.tables[table]:
                self.accounts[account.name][table] = account
        self._controller_tables = {table for role, table in reports if role == "controller"}
        self._views: dict[tuple[object, ...], HostView] = {}
        self._ambiguous_uids = {
            number
            for name, user in directory.users.items()
            for account in self.accounts.get(name, {}).values()
            if account.uid != user.uid
            for number in (account.uid, user.uid)
        }

    def account_on(self, host: str, name: str) -> HostAccount | None:
        """Return a user's account on a host, or None if it has reported none."""
        report = self.directory.hosts.get(host)
        return self.accounts.get(name, {}).get(report.table) if report else None

    def is_unambiguous(self, uid: int) -> bool:
        """Return whether a uid is one user, and that user's only uid, in the cluster and on all hosts."""
        return uid not in self._ambiguous_uids

    def gids_of(self, name: str, *, on_controllers: bool = False) -> tuple[int, ...]:
        """Return the cluster gids of the groups that a user is in on any host, with the primary group first."""
        accounts = self.accounts.get(name, {})
        tables = (table for table in accounts if table in self._controller_tables or not on_controllers)
        names = (group for table in tables for group, _ in accounts[table].groups)
        gids = (self.directory.groups[group] for group in names if group in self.directory.groups)
        return tuple(dict.fromkeys((self.directory.users[name].gid, *gids)))

    def view(self, host: str, own_uid: tuple[int, int], own_gid: tuple[int, int]) -> HostView:
        """Return a host's view for a caller, whose own (cluster id, host id) pairs are newer than the host's report."""
        report = self.directory.hosts.get(host)
        key = report and report.table, own_uid, own_gid
        if (view := self._views.get(key)) is None:
            users, groups, accounts = self.directory.users, self.directory.groups, self.directory.accounts_on(host)
            uids = {users[account.name].uid: account.uid for account in accounts if account.name in users}
            gids = {groups[name]: gid for account in accounts for name, gid in account.groups if name in groups}
            view = HostView(
                IdMap(_with_pair(uids, *own_uid), self.user_names), IdMap(_with_pair(gids, *own_gid), self.group_names)
            )
            self._views = {key: view} if len(self._views) >= _MAX_VIEWS else self._views | {key: view}
        return view


def _with_pair(host_ids: dict[int, int], cluster_id: int, host_id: int) -> dict[int, int]:
    return {number: local for number, local in host_ids.items() if local != host_id} | {cluster_id: host_id}


_INDEXES = StateCache[None, UserIndex]("directory")
_UNUSABLE_NODES = StateCache[int, int]("directory node_order", 1 << 15)


def index_of(cluster: Cluster) -> UserIndex | None:
    """Return the index of a cluster's directory, or None if its users are only uids."""
    if cluster.directory is None:
        return None
    if (index := (cache := _INDEXES.for_state(cluster)).get(None)) is None:
        index = cache[None] = UserIndex(cluster.directory)
    return index


def have_all_hosts_reported(cluster: Cluster) -> bool:
    """Return whether no node or enrolled login host may still run a release that states no names."""
    logins = (host.id for host in cluster.hosts.values() if host.role == "login")
    return cluster.directory is not None and all(name in cluster.directory.hosts for name in (*cluster.nodes, *logins))


def nodes_without_account(cluster: Cluster, uid: int) -> int:
    """Return the mask of the nodes that cannot run a user's jobs.

    A node that reports no accounts, such as one that runs slurmd, takes the cluster uid for its own. It gets only the
    jobs of users who have that uid wherever they have an account.
    """
    if (index := index_of(cluster)) is None or (name := index.user_names.get(uid)) is None:
        return 0
    if (mask := (cache := _UNUSABLE_NODES.for_state(cluster)).get(uid)) is None:
        hosts = index.directory.hosts
        has_one_uid = all(account.uid == uid for account in index.accounts.get(name, {}).values())
        mask = cache[uid] = cluster.mask_of(
            [node for node in cluster.nodes if not (index.account_on(node, name) if node in hosts else has_one_uid)]
        )
    return mask
