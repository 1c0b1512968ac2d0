"""Fetches a cluster's current accounts, users and associations, without inherited limits, for dump and load."""

from flurm.client.accounting.connection import AccountingClient
from flurm.client.sacctmgr.parser import ParsedCommand
from flurm.core.records.name_case import ascii_lower
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd

AssocKey = tuple[str, str, str]
"""An association's account, user and partition."""


def assoc_key(assoc: wire.DbAssocMembers) -> AssocKey:
    """Return the key that identifies an association within its cluster."""
    return assoc.acct or "", ascii_lower(assoc.user or ""), ascii_lower(assoc.partition or "")


def fetch_associations(cluster: str, client: AccountingClient) -> dict[AssocKey, wire.DbAssocMembers]:
    """Return a cluster's associations by key, without inherited limits or QOS."""
    cond = ParsedCommand(
        "list", ["association", f"cluster={cluster}", "woplimits", "withrawqoslevel"], client
    ).assoc_cond()
    return {assoc_key(record): record for record in client.fetch_items(Dbd.DBD_GET_ASSOCS, cond)}


class CurrentState:
    """The accounting server's current accounts and users by name, for sacctmgr dump and load.

    It also holds one cluster's associations, and the users' defaults and wckeys on that cluster.
    """

    def __init__(self, cluster: str, client: AccountingClient) -> None:
        """Fetch all accounts and users, and the associations and wckeys of `cluster`, from accounting.

        `self.cluster` is the cluster's record, or None if it does not exist.
        """
        self.cluster = next(iter(client.fetch_items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond(0, [cluster]))), None)
        self.assocs = fetch_associations(cluster, client) if self.cluster else {}
        self.accounts = {
            record.name: record for record in client.fetch_items(Dbd.DBD_GET_ACCOUNTS, wire.DbAccountCond())
        }
        self.users: dict[str, wire.DbUser] = {}
        for user in client.fetch_items(Dbd.DBD_GET_USERS, wire.DbUserCond(with_coords=1)):
            user.default_acct, user.default_wckey, user.wckey_list = None, None, []
            self.users[ascii_lower(user.name)] = user
        for (account, name, _), assoc in self.assocs.items():
            if assoc.is_def == 1 and name in self.users:
                self.users[name].default_acct = account
        for key in client.fetch_items(Dbd.DBD_GET_WCKEYS, wire.DbWckeyCond([cluster])) if self.cluster else ():
            if key.name and key.id and (owner := self.users.get(ascii_lower(key.user))):
                owner.wckey_list = [*(owner.wckey_list or ()), key]
                owner.default_wckey = key.name if key.is_def == 1 else owner.default_wckey
