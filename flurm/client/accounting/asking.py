"""The way to whoever keeps the cluster's accounts, and the names of what he tells by number."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any

from flurm.accounting import tres
from flurm.bridge import users
from flurm.bridge.times import parse_moment
from flurm.client import texts
from flurm.client.connection import Controller
from flurm.client.errors import CommandError
from flurm.config.accounting import accounting_of, daemon_addresses, keeper_of
from flurm.core.records.case import lowered
from flurm.net.persistent import Connection, TurnedDown, connect
from flurm.net.rpc import Unreachable
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.errors import EncodeError
from protocol.versions import NEWEST

__all__ = ["IN_MIB", "Accounts", "accounts", "gid_of", "moment", "parts", "uid_of", "unquoted"]

_NO_PLUGIN = (
    "You are not running a supported accounting_storage plugin\nOnly 'accounting_storage/slurmdbd' is supported."
)

IN_MIB = ("mem", "bb/lua")


class Accounts:
    """An open connection. What is not known by its name raises ValueError."""

    def __init__(self, connection: Connection, cluster: str) -> None:
        self._connection, self.ask, self.cluster = connection, connection.ask, cluster

    @property
    def version(self) -> int:
        """That which the keeper speaks."""
        return self._connection.version

    def items(self, number: int, cond: Any) -> list[Any]:
        """The records of an answer."""
        return self.ask(number, cond).items or []

    @cached_property
    def tres(self) -> dict[int, str]:
        """Names by id."""
        found = self.items(Dbd.DBD_GET_TRES, wire.DbTresCond())
        return {each.id: tres.name(each.type, each.name) for each in found}

    @cached_property
    def qos(self) -> dict[int, str]:
        """Names by id."""
        return {each.id: each.name for each in self.items(Dbd.DBD_GET_QOS, wire.DbQosCond(with_deleted=1, flags=1))}

    def federation(self) -> wire.DbFederation | None:
        """That of the own cluster."""
        return next(iter(self.items(Dbd.DBD_GET_FEDERATIONS, wire.DbFederationCond([self.cluster]))), None)

    def id_of(self, kind: str, name: str) -> int:
        """Of a "qos" or a "tres"."""
        for number, known in getattr(self, kind).items():
            if lowered(name) in (lowered(known), str(number)):
                return number
        raise ValueError(f"unknown {kind.upper()} '{name}'")

    def tres_text(self, written: str | None, of_mib: Callable[[int], str] = texts.memory) -> str:
        """`cpu=2,mem=1G`."""
        named = (
            (self.tres.get(kind, str(kind)), amount) for kind, amount in tres.amounts(written).items() if amount >= 0
        )
        return ",".join(sorted(f"{name}={of_mib(n) if name in IN_MIB else n}" for name, n in named))


@contextmanager
def accounts(program: str, controller: Controller, newest: int = NEWEST) -> Iterator[Accounts]:
    """What goes wrong meanwhile, a ValueError for a word that was typed too, is raised as CommandError."""
    try:
        with _connected(program, controller, newest) as connection:
            yield Accounts(connection, lowered(controller.config.cluster_name))
    except Unreachable as error:
        controller.is_silent = keeper_of(controller.config) != "daemon"
        raise CommandError(f"{program}: error: {re.sub(r'.Errno -?[0-9]+. ', '', str(error)).strip()}") from error
    except (TurnedDown, EncodeError, ValueError) as error:
        raise CommandError(f"{program}: error: {str(error).strip()}") from error


def _connected(program: str, controller: Controller, newest: int) -> Connection:
    """Where slurm.conf names no keeper FLURM's controller is one, and slurmctld hangs up."""
    config = controller.config
    if keeper_of(config) != "nobody":
        try:
            return connect(
                daemon_addresses(config),
                lowered(config.cluster_name),
                controller.signer,
                newest=newest,
                check=controller.check_server,
            )
        except Unreachable as error:
            if accounting_of(config).is_named or not isinstance(error.__cause__, ConnectionResetError):
                raise
    raise CommandError(_NO_PLUGIN if program in ("sacctmgr", "sreport") else "Slurm accounting storage is disabled")


def parts(text: str | None) -> list[Any]:
    """Those between commas."""
    return [each.strip() for each in (text or "").split(",") if each.strip()]


def unquoted(text: str) -> str:
    """Without the quotes around it, which programs send that have no shell to take them off."""
    return text[1:-1] if text[1:] and text[0] == text[-1] and text[0] in "\"'" else text


def moment(text: str | None) -> int:
    """A time in the history; 0 for none. Raises ValueError."""
    try:
        return parse_moment(text, time.time(), looks_back=True) if text else 0
    except ValueError:
        raise ValueError(f"Invalid time specification: {text}") from None


def gid_of(word: str) -> int:
    """Raises ValueError."""
    if (gid := users.group_number(word)) is None:
        raise ValueError(f"Invalid group id: {word}")
    return gid


def uid_of(word: str) -> int:
    """Raises ValueError."""
    if (uid := users.uid_of(word)) is None:
        raise ValueError(f"Invalid user id: {word}")
    return uid
