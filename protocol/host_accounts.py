"""The messages by which the hosts of a joined cluster report their accounts and learn which ones to create or lock."""

from typing import Annotated

import msgspec

from protocol.request import Request

MAX_ACCOUNTS = 10_000
MAX_REPORT_BYTES = 8 << 20

_Id = Annotated[int, msgspec.Meta(ge=0, le=0xFFFFFFFF)]
_Text = Annotated[str, msgspec.Meta(max_length=4096)]


class Account(msgspec.Struct, frozen=True):
    """An ordinary account of a host. `groups` has (name, gid) pairs, with the primary group first."""

    name: _Text
    uid: _Id
    home: _Text
    shell: _Text
    groups: tuple[tuple[_Text, _Id], ...]


class AccountReport(msgspec.Struct, Request[None]):
    """A host's accounts, the revision of the orders that it has acted on, and its problems with them by user name."""

    host: _Text
    role: _Text
    accounts: Annotated[tuple[Account, ...], msgspec.Meta(max_length=MAX_ACCOUNTS)]
    revision: _Id = 0
    problems: dict[_Text, _Text] = {}
    digest: _Text = ""
    """Identifies the other fields."""


class AccountOrder(msgspec.Struct, frozen=True):
    """The latest `flurm users add` or `remove` of a user. A new account gets `uid` if that is free."""

    name: str
    uid: int
    revision: int
    is_removed: bool = False
    ssh_keys: tuple[str, ...] = ()


class UserStatus(msgspec.Struct, frozen=True):
    """The status of the cluster's users, which a host gets with each poll."""

    revision: int = 0
    user_count: int = 0
    """The host fetches the `UserList` again when this or `revision` changes."""
    report_digest: str = ""
    """The digest of the host's report that the cluster has stored."""


class UserList(msgspec.Struct, frozen=True):
    """The names of the cluster's users, and the orders for their accounts."""

    revision: int = 0
    names: tuple[str, ...] = ()
    orders: tuple[AccountOrder, ...] = ()
