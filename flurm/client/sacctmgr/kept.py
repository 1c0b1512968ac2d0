"""What the keeper of accounts has of one cluster, each association with its own limits alone."""

from __future__ import annotations

from flurm.client.accounting.asking import Accounts
from flurm.client.sacctmgr.sentence import Sentence
from flurm.core.records.case import lowered
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd

__all__ = ["Kept", "Where", "places_of", "where"]

Where = tuple[str, str, str]
"""Of an association: account, user and partition."""


def where(place: wire.DbAssocMembers) -> Where:
    """What tells it from the others of its cluster."""
    return place.acct or "", lowered(place.user or ""), lowered(place.partition or "")


def places_of(cluster: str, asked: Accounts) -> dict[Where, wire.DbAssocMembers]:
    """Its associations."""
    cond = Sentence("list", ["association", f"cluster={cluster}", "woplimits", "withrawqoslevel"], asked).places()
    return {where(each): each for each in asked.items(Dbd.DBD_GET_ASSOCS, cond)}


class Kept:
    """All accounts and users by their names, the users with their defaults and keys on this cluster."""

    def __init__(self, cluster: str, asked: Accounts) -> None:
        self.cluster = next(iter(asked.items(Dbd.DBD_GET_CLUSTERS, wire.DbClusterCond(0, [cluster]))), None)
        self.places = places_of(cluster, asked) if self.cluster else {}
        self.accounts = {each.name: each for each in asked.items(Dbd.DBD_GET_ACCOUNTS, wire.DbAccountCond())}
        self.users: dict[str, wire.DbUser] = {}
        for user in asked.items(Dbd.DBD_GET_USERS, wire.DbUserCond(with_coords=1)):
            user.default_acct, user.default_wckey, user.wckey_list = None, None, []
            self.users[lowered(user.name)] = user
        for (account, name, _), place in self.places.items():
            if place.is_def == 1 and name in self.users:
                self.users[name].default_acct = account
        for key in asked.items(Dbd.DBD_GET_WCKEYS, wire.DbWckeyCond([cluster])) if self.cluster else ():
            if key.name and key.id and (owner := self.users.get(lowered(key.user))):
                owner.wckey_list = [*(owner.wckey_list or ()), key]
                owner.default_wckey = key.name if key.is_def == 1 else owner.default_wckey
