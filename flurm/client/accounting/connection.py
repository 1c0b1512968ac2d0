"""The accounting commands' connection to the accounting server, and their shared argument parsers."""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cached_property
from typing import TYPE_CHECKING, Any

from flurm.client import formatting, users
from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError
from flurm.config.accounting import accounting_addresses, accounting_backend, build_accounting_settings
from flurm.core.records.name_case import ascii_lower
from flurm.net.persistent import PersistentConnection, PersistentRpcError, connect_to_accounting
from flurm.net.rpc import UnreachableError
from flurm.net.transport import for_config
from flurm.slurm import name_service, tres
from flurm.slurm.times import parse_timestamp
from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import PersistFlag
from protocol.errors import EncodeError
from protocol.versions import NEWEST

if TYPE_CHECKING:
    from flurm.client.remote.session import AccountingSession


_NO_PLUGIN = (
    "You are not running a supported accounting_storage plugin\nOnly 'accounting_storage/slurmdbd' is supported."
)

TRES_IN_MIB = ("mem", "bb/lua")


class AccountingClient:
    """An open connection to the accounting server, with cached TRES and QOS names."""

    def __init__(self, connection: PersistentConnection | AccountingSession, cluster: str) -> None:
        """Wrap an open connection to the accounting server. `cluster` is the local cluster's name."""
        self._connection, self.call, self.cluster = connection, connection.ask, cluster

    @property
    def version(self) -> int:
        """The protocol version agreed with the server."""
        return self._connection.version

    def spell_user(self, name: str) -> str:
        """Return a user name as it must be sent: in lower case, unless the server has PreserveCaseUser."""
        lower = ascii_lower(name)
        return name if name == lower or self._connection.flags & PersistFlag.P_USER_CASE else lower

    def fetch_items(self, message_type: int, cond: Any) -> list[Any]:
        """Send a query and return the records in its response."""
        return self.call(message_type, cond).items or []

    @cached_property
    def tres(self) -> dict[int, str]:
        """TRES names by id."""
        records = self.fetch_items(Dbd.DBD_GET_TRES, wire.DbTresCond())
        return {record.id: tres.format_name(record.type, record.name) for record in records}

    @cached_property
    def qos(self) -> dict[int, str]:
        """QOS names by id, including deleted QOS."""
        return {
            record.id: record.name
            for record in self.fetch_items(Dbd.DBD_GET_QOS, wire.DbQosCond(with_deleted=1, flags=1))
        }

    def federation(self) -> wire.DbFederation | None:
        """Return the local cluster's federation, or None."""
        return next(iter(self.fetch_items(Dbd.DBD_GET_FEDERATIONS, wire.DbFederationCond([self.cluster]))), None)

    def resolve_id(self, kind: str, name: str) -> int:
        """Return the id for a name or number. `kind` is "qos" or "tres". Raises ValueError if it is unknown."""
        names_by_id: dict[int, str] = getattr(self, kind)
        for item_id, item_name in names_by_id.items():
            if ascii_lower(name) in (ascii_lower(item_name), str(item_id)):
                return item_id
        raise ValueError(f"unknown {kind.upper()} '{name}'")

    def format_tres(self, tres_str: str | None, format_mib: Callable[[int], str] = formatting.format_memory) -> str:
        """Format a numeric TRES string with names, such as `cpu=2,mem=1G`."""
        pairs = (
            (self.tres.get(tres_id, str(tres_id)), amount)
            for tres_id, amount in tres.parse_amounts(tres_str).items()
            if amount >= 0
        )
        return ",".join(sorted(f"{name}={format_mib(n) if name in TRES_IN_MIB else n}" for name, n in pairs))


@contextmanager
def open_accounting(
    program: str, controller: ControllerClient, max_version: int = NEWEST
) -> Iterator[AccountingClient]:
    """Yield a client connected to the accounting server.

    Connection errors, rejected requests and ValueErrors from user input in the block are raised as CommandError.
    """
    try:
        with _connect(program, controller, max_version) as connection:
            yield AccountingClient(connection, ascii_lower(controller.config.cluster_name))
    except UnreachableError as error:
        controller.is_unreachable = accounting_backend(controller.config) != "daemon"
        raise CommandError(f"{program}: error: {re.sub(r'.Errno -?[0-9]+. ', '', str(error)).strip()}") from error
    except (PersistentRpcError, EncodeError, ValueError) as error:
        raise CommandError(f"{program}: error: {str(error).strip()}") from error


def _connect(
    program: str, controller: ControllerClient, max_version: int
) -> AbstractContextManager[PersistentConnection | AccountingSession]:
    """Connect to the accounting server, or raise CommandError if accounting is disabled."""
    if controller.session is not None:
        from flurm.client.remote.session import AccountingSession

        return nullcontext(AccountingSession(controller.session, max_version))
    config = controller.config
    if accounting_backend(config) != "nobody":
        try:
            return connect_to_accounting(
                accounting_addresses(config),
                ascii_lower(config.cluster_name),
                controller.signer,
                max_version=max_version,
                check=controller.check_server,
                silence_s=config.tcp_timeout,
                transport=for_config(config),
            )
        except UnreachableError as error:
            # If slurm.conf names no accounting storage, a FLURM controller serves it, but slurmctld disconnects.
            if build_accounting_settings(config).is_configured or not isinstance(error.__cause__, ConnectionResetError):
                raise
    raise CommandError(_NO_PLUGIN if program in ("sacctmgr", "sreport") else "Slurm accounting storage is disabled")


def split_commas(text: str | None) -> list[Any]:
    """Split a comma-separated list into stripped, non-empty items."""
    return [item.strip() for item in (text or "").split(",") if item.strip()]


def strip_quotes(text: str) -> str:
    """Remove enclosing quotes, which remain when a program runs the command without a shell."""
    return text[1:-1] if text[1:] and text[0] == text[-1] and text[0] in "\"'" else text


def parse_past_time(text: str | None) -> int:
    """Parse a time, resolving partial dates into the past. Return 0 for no text. Raises ValueError."""
    try:
        return parse_timestamp(text, time.time(), past=True) if text else 0
    except ValueError:
        raise ValueError(f"Invalid time specification: {text}") from None


def parse_gid(text: str) -> int:
    """Return the gid for a group name or number. Raises ValueError."""
    if (gid := name_service.resolve_group(text)) is None:
        raise ValueError(f"Invalid group id: {text}")
    return gid


def parse_uid(text: str) -> int:
    """Return the uid for a user name or number. Raises ValueError."""
    if (uid := users.uid_of(text)) is None:
        raise ValueError(f"Invalid user id: {text}")
    return uid
