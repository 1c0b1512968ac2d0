"""Whom Python's requests go to: the cluster of a named file, or the nearest one."""

from __future__ import annotations

import os
import socket
import time
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from flurm.api.errors import Error, Unreachable
from flurm.client.any_release import AnyRelease
from flurm.client.connection import VERSION, configured
from flurm.client.errors import NotSetUp
from flurm.config import Config, ConfigError, load
from flurm.config.nearby import CLIENT_CONF, with_system_defaults
from flurm.config.roles import Role
from protocol.constants import MessageType
from protocol.schema import Record

__all__ = ["Connection", "Whence", "connected"]

KEPT_S = 5.0
"""So long a configuration counts before it is read again."""
KEPT = 16
_CHOOSING = ("FLURM_CONF", "SLURM_CONF", "SLURM_JWT", "XDG_STATE_HOME", "HOME")
_R = TypeVar("_R", bound=Record)

_kept: dict[tuple[object, ...], Connection] = {}


class Connection(AnyRelease):
    """The controllers of a flurm.toml or a slurm.conf; of the nearest cluster for None. Raises Unreachable."""

    def __init__(self, file: Path | None) -> None:
        self.file, self.made_s = file, time.monotonic()
        is_toml = file is not None and file.suffix == ".toml"
        if file is not None and not is_toml and not os.path.isfile(file):  # noqa: PTH113 a closed folder would raise
            raise Unreachable(f"{file}: expected a slurm.conf or a flurm.toml that exists")
        try:
            toml, named = (file, {}) if is_toml else (None, {"slurm_conf": str(file)})
            config = with_system_defaults(load(toml, overrides=named, role=Role.COMMAND)) if file else None
            super().__init__(configured(config))
        except (NotSetUp, ConfigError) as error:
            raise Unreachable(str(error)) from None
        self.variables = _naming(file, self.config) if file else {}
        """What has commands within a job mean the same cluster."""

    def __reduce__(self) -> tuple[Any, ...]:
        """No key and no token gets into a pickle: who loads it asks in his own name."""
        return connected, (self.file,)

    def fetch(
        self, expected: type[_R], msg_type: MessageType, record: Record | None = None, version: int = VERSION
    ) -> _R:
        """Texts stay as they are, also where the program has a terminal."""
        if not isinstance(body := self.ask(msg_type, record, version=version), expected):
            raise Error(f"the controller sent an unexpected type of reply to {msg_type.name}")
        return body


class Whence(NamedTuple):
    """What a cluster is known by in another process, where another one may be the nearest, or have the same file."""

    files: tuple[Path | None, ...]
    """By which it may be found."""
    name: str | None
    ports: frozenset[int]
    machine: str
    """The only one that reaches it, where it is on the loopback."""

    @classmethod
    def of(cls, connection: Connection) -> Whence:
        """That of the cluster which is asked."""
        read = connection.config.source or connection.config.slurm_conf
        files = (connection.file, *([Path(read).absolute()] if read and connection.file is None else ()))
        is_local = all(host in ("localhost", "::1") or host.startswith("127.") for host, _ in connection.addresses)
        ports = frozenset(port for _, port in connection.addresses)
        return cls(files, connection.cluster, ports, socket.gethostname() if is_local else "")

    def connected(self) -> Connection:
        """To that cluster, in the name of who asks. Raises Unreachable."""
        whys = []
        for file in self.files:
            try:
                connection = connected(file)
            except Unreachable as error:
                whys.append(str(error))
                continue
            if self._is(found := Whence.of(connection)):
                return connection
            whys.append(f"{f'the cluster in {file}' if file else 'the default cluster'} is {found}")
        raise Unreachable(f"cannot unpickle the job because its cluster {self} was not found: {'; '.join(whys)}")

    def _is(self, other: Whence) -> bool:
        """Addresses do not tell: a host may have several names."""
        machines = {self.machine, other.machine} - {""}
        return self.name == other.name and bool(self.ports & other.ports) and len(machines) < 2

    def __str__(self) -> str:
        return f"{self.name} (port {min(self.ports)}{f' on {self.machine}' if self.machine else ''})"


def _naming(file: Path, config: Config) -> dict[str, str]:
    """The variable for this kind of file; the other one too where it is set, for it may name another cluster."""
    if file.suffix != ".toml":
        return {"SLURM_CONF": str(file)} | ({"FLURM_CONF": str(file)} if "FLURM_CONF" in os.environ else {})
    for_slurms = config.slurm_conf or f"{config.state_dir}/{CLIENT_CONF}"
    is_replaced = "SLURM_CONF" in os.environ and os.access(for_slurms, os.R_OK)
    return {"FLURM_CONF": str(file)} | ({"SLURM_CONF": for_slurms} if is_replaced else {})


def connected(file: Path | None) -> Connection:
    """As `Connection`, but the same one for a while."""
    key = (file, *(os.environ.get(name) for name in _CHOOSING))
    before = _kept.get(key)
    if before is not None and time.monotonic() < before.made_s + KEPT_S:
        return before
    if len(_kept) >= KEPT:
        _kept.clear()
    connection = _kept[key] = Connection(file)
    if before is not None and before.addresses == connection.addresses:
        connection.version, connection.failed = before.version, before.failed
    return connection
