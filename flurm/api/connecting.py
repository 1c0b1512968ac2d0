"""The Python API's connections to the cluster of a configuration file, or to the default cluster."""

import os
import socket
import time
from pathlib import Path
from typing import Any, NamedTuple

from flurm.api.errors import Error, Unreachable
from flurm.client.connection import VERSION, client_from_config
from flurm.client.errors import NotConfiguredError
from flurm.client.version_negotiation import NegotiatingClient
from flurm.config import Config, ConfigError, load
from flurm.config.discovery import CLIENT_CONF, with_system_defaults
from flurm.config.roles import ConfigRole
from protocol.constants import MessageType
from protocol.schema import Record

__all__ = ["Connection", "Whence", "connected"]

CACHE_TTL_S = 5.0
"""How long a configuration is reused before it is read again."""
MAX_CACHED_CONNECTIONS = 16
_CACHE_KEY_VARIABLES = ("FLURM_CONF", "SLURM_CONF", "SLURM_JWT", "XDG_STATE_HOME", "HOME", "FLURM_CLUSTER")

_cache: dict[tuple[object, ...], Connection] = {}


class Connection(NegotiatingClient):
    """A client for the controllers in a flurm.toml or slurm.conf, or for the default cluster if None.

    Construction raises Unreachable if the configuration cannot be loaded.
    """

    def __init__(self, file: Path | None) -> None:
        """Set up a controller client from a flurm.toml or slurm.conf, or for the default cluster if None.

        Raises Unreachable if the configuration cannot be loaded.
        """
        self.file, self.created_s = file, time.monotonic()
        is_toml = file is not None and file.suffix == ".toml"
        if file is not None and not is_toml and not os.path.isfile(file):  # noqa: PTH113  # Path raises on EACCES
            raise Unreachable(f"{file}: expected a slurm.conf or a flurm.toml that exists")
        try:
            toml, overrides = (file, {}) if is_toml else (None, {"slurm_conf": str(file)})
            config = with_system_defaults(load(toml, overrides=overrides, role=ConfigRole.COMMAND)) if file else None
            super().__init__(client_from_config(config))
        except (NotConfiguredError, ConfigError) as error:
            raise Unreachable(str(error)) from None
        self.variables = _config_variables(file, self.config) if file else {}
        """The environment variables that point commands inside a job to the same cluster."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle only the file path, with no key or token. The loading process uses its own credentials."""
        return connected, (self.file,)

    def fetch[R: Record](
        self, expected: type[R], msg_type: MessageType, record: Record | None = None, version: int = VERSION
    ) -> R:
        """Send a request and return its reply body, leaving strings unchanged even on a terminal.

        Raises Error if the reply does not have the expected type.
        """
        if not isinstance(body := self.request(msg_type, record, version=version), expected):
            raise Error(f"the controller sent an unexpected type of reply to {msg_type.name}")
        return body


class Whence(NamedTuple):
    """The picklable identity of a cluster, with which another process can reconnect to it.

    In that process, the default cluster or the same file may refer to a different cluster. Users' pickles contain this
    class's name, so it must not change.
    """

    files: tuple[Path | None, ...]
    """The configuration files to try. None means the default cluster."""
    name: str | None
    ports: frozenset[int]
    machine: str
    """The only host that can reach a loopback cluster. Empty for other clusters."""

    @classmethod
    def of(cls, connection: Connection) -> Whence:
        """Return the identity of a connection's cluster."""
        config_path = connection.config.source or connection.config.slurm_conf
        files = (connection.file, *([Path(config_path).absolute()] if config_path and connection.file is None else ()))
        is_local = all(host in ("localhost", "::1") or host.startswith("127.") for host, _ in connection.addresses)
        ports = frozenset(port for _, port in connection.addresses)
        return cls(files, connection.cluster, ports, socket.gethostname() if is_local else "")

    def connected(self) -> Connection:
        """Connect to this cluster with the current user's credentials. Raises Unreachable."""
        reasons = []
        for file in self.files:
            try:
                connection = connected(file)
            except Unreachable as error:
                reasons.append(str(error))
                continue
            if self._is(identity := Whence.of(connection)):
                return connection
            reasons.append(f"{f'the cluster in {file}' if file else 'the default cluster'} is {identity}")
        raise Unreachable(f"cannot unpickle the job because its cluster {self} was not found: {'; '.join(reasons)}")

    def _is(self, other: Whence) -> bool:
        """Return whether two identities denote the same cluster, by name, ports and loopback host.

        Addresses are ignored, as hosts have aliases.
        """
        machines = {self.machine, other.machine} - {""}
        return self.name == other.name and bool(self.ports & other.ports) and len(machines) < 2

    def __str__(self) -> str:
        """Describe a cluster for error messages by its name, port and, if only on loopback, its host."""
        return f"{self.name} (port {min(self.ports)}{f' on {self.machine}' if self.machine else ''})"


def _config_variables(file: Path, config: Config) -> dict[str, str]:
    """Return the FLURM_CONF or SLURM_CONF setting that selects this file's cluster.

    The other variable is overridden too if it is set, because it may name a different cluster.
    """
    if file.suffix != ".toml":
        return {"SLURM_CONF": str(file)} | ({"FLURM_CONF": str(file)} if "FLURM_CONF" in os.environ else {})
    slurm_conf = config.slurm_conf or f"{config.state_dir}/{CLIENT_CONF}"
    is_replaced = "SLURM_CONF" in os.environ and os.access(slurm_conf, os.R_OK)
    return {"FLURM_CONF": str(file)} | ({"SLURM_CONF": slurm_conf} if is_replaced else {})


def connected(file: Path | None) -> Connection:
    """Return a controller client for a configuration file, or for the default cluster if it is None.

    A cached one is reused for CACHE_TTL_S. Users' pickles contain this function's name, so it must not change.
    """
    key = (file, *(os.environ.get(name) for name in _CACHE_KEY_VARIABLES))
    cached = _cache.get(key)
    if cached is not None and time.monotonic() < cached.created_s + CACHE_TTL_S:
        return cached
    if len(_cache) >= MAX_CACHED_CONNECTIONS:
        _cache.clear()
    connection = _cache[key] = Connection(file)
    if cached is not None and cached.addresses == connection.addresses:
        connection.version, connection.failed_addresses = cached.version, cached.failed_addresses
    return connection
