"""The user directory in the form of a name service, which a controller asks before that of its own host.

Every controller thus resolves names, uids and groups alike, whichever accounts its host has.
"""

import pwd
from collections.abc import Callable

from immutables import Map

from flurm.core.records.cluster import Cluster
from flurm.core.records.name_case import ascii_lower
from flurm.core.records.users import UserDirectory
from flurm.core.users.index import UserIndex, index_of
from flurm.slurm.sanitize import restore_text, sanitize_text
from flurm.util.user_names import is_ordinary_uid
from protocol.flurm_extensions import encode_other_homes


class ClusterAccounts:
    """The answers of `name_service` for one state of the user directory."""

    def __init__(self, index: UserIndex) -> None:
        """Answer from this index."""
        self.index = index
        self._entries: dict[str, pwd.struct_passwd] = {}

    def entry(self, name: str) -> pwd.struct_passwd | None:
        """Return a user's password entry with cluster ids, or None for another name."""
        if (user := self.index.directory.users.get(name)) is None:
            return None
        if name in self._entries:
            return self._entries[name]
        accounts = list(self.index.accounts.get(name, {}).values())
        gecos = encode_other_homes(sorted({account.home for account in accounts} - {user.home}))
        shell = accounts[0].shell if accounts else ""
        login, gecos, home, shell = map(restore_text, (name, gecos, user.home, shell))
        return self._entries.setdefault(name, pwd.struct_passwd((login, "x", user.uid, user.gid, gecos, home, shell)))

    def unless_taken(self, entry: pwd.struct_passwd | None) -> pwd.struct_passwd | None:
        """Return an entry of this host that is not in the directory, unless its name or uid means someone there."""
        if entry is None or entry.pw_uid in self.index.user_names:
            return None
        is_translated = is_ordinary_uid(entry.pw_uid) and sanitize_text(entry.pw_name) in self.index.directory.users
        return None if is_translated else entry

    def case_variants(self, name: str) -> list[str]:
        """Return the users whose name is this one in lower case."""
        return [user for user in self.index.directory.users if ascii_lower(user) == name]

    def launch_groups(self, uid: int, gid: int) -> dict[int, str | None]:
        """Return the names by gid for a launch credential: the user's groups on the controllers, and the job's.

        A current node takes only the job's group from them. An older one would grant them all.
        """
        if (name := self.index.user_names.get(uid)) is None:
            return {}
        gids = *self.index.gids_of(name, on_controllers=True), gid
        return {number: restore_text(self.index.group_names.get(number, str(number))) for number in gids}

    def names_only(self) -> UserDirectory:
        """Return the directory without the hosts' accounts, for a process that only prints names."""
        return self.index.directory.with_(hosts=Map(), tables=Map())

    def may_log_in(self, name: str) -> bool:
        """Return whether a user's tokens and laptop logins are valid."""
        user = self.index.directory.users.get(name)
        return user is None or not (user.is_removed or user.deleted_on)


def latest_accounts(latest_state: Callable[[], Cluster | None]) -> Callable[[], ClusterAccounts | None]:
    """Return the function for `name_service.use_directory` that follows the latest state."""
    current: ClusterAccounts | None = None

    def get_accounts() -> ClusterAccounts | None:
        nonlocal current
        if (cluster := latest_state()) is None or (index := index_of(cluster)) is None:
            return None
        if (accounts := current) is None or accounts.index is not index:
            accounts = current = ClusterAccounts(index)
        return accounts

    return get_accounts
