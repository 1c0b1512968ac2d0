"""Decides which connections use TLS, and whom they trust.

A daemon accepts TLS and plain connections on the same port, so the client decides. It does so from its host's copy of
the cluster configuration, and never from how a peer behaves: a failed handshake is a failed connection.

`rpc`, `fanout` and `persistent` ask a `Transport`. A daemon calls `set_default` once, and then needs to pass none. The
`ssl` module is loaded only for the first connection that needs it.
"""

import os
import socket
import time
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.config.errors import ConfigError
from flurm.config.managed.cache import CACHE_FILE, ClusterConfig, read_cache

if TYPE_CHECKING:
    from flurm.config.records import Config
    from flurm.net.tls_client import DaemonClient
    from flurm.util.tls_socket import TlsSocket


Address = tuple[str, int]

AUTHORITIES_FILE = "tls/ca.pem"
"""The cluster's CA certificates, in the state directory of every joined host. All users may read it."""
ROTATION_FILE = "tls/rotation.pem"
"""The old and the new CA while one replaces the other. It counts until its modification time, which is set ahead."""
HOST_IDENTITY_FILE = "tls/host.pem"
"""The certificate and key of a node or login host."""


class Transport:
    """The way to connect to a kind of peer. This base class uses plain text. Methods raise OSError."""

    def secure(self, connection: socket.socket, address: Address) -> TlsSocket | None:
        """Take over a new connection to `address` if it needs TLS. The caller then completes the handshake."""
        return None

    def take_idle(self, address: Address) -> TlsSocket | None:
        """Return an earlier connection to `address`, if any. The caller must check it with `handshake`."""
        return None

    def release(self, connection: socket.socket) -> None:
        """Close a connection on which a request was answered, or keep it for the next request."""
        connection.close()

    def is_controller(self, address: Address) -> bool:
        """Return whether `address` is that of a controller of a cluster that uses TLS."""
        return False


class CommandTransport(Transport):
    """The way to the ports of one srun, salloc or sattach."""

    def __init__(self, pin: str) -> None:
        """Trust only the certificate with this pin."""
        self._pin = pin

    def secure(self, connection: socket.socket, address: Address) -> TlsSocket | None:
        """Start TLS, unless the command is on this host."""
        if stays_on_host(connection):
            return None
        from flurm.util.tls_socket import TlsSocket, pinned_session

        return TlsSocket(connection, pinned_session(self._pin))


class ClusterTransport(Transport):
    """The way to the daemons of the cluster that this host has joined. Thread-safe."""

    def __init__(self, state_dir: Path) -> None:
        """Follow the files in a host's state directory."""
        self.state_dir = state_dir
        self.pin = ""
        """The pin of this process's callback ports, which each request names."""
        self._cached: tuple[object, ClusterConfig] = (), ClusterConfig()
        self._client: DaemonClient | None = None

    @property
    def is_enabled(self) -> bool:
        """Whether the cluster has switched to TLS. A host that joined without a credential lacks the CA."""
        return modified_s(self.state_dir / AUTHORITIES_FILE) is not None and self._cluster().uses_tls

    @property
    def plain_hosts(self) -> set[str]:
        """The names and addresses of the nodes that have registered without TLS."""
        return {host for host, _ in self._cluster().plain_nodes}

    @property
    def idle_count(self) -> int:
        """The number of connections that are kept for further requests."""
        return self._client.idle_count if self._client else 0

    def is_controller(self, address: Address) -> bool:
        """Return whether `address` is that of a controller of the cluster, and that uses TLS."""
        return self.is_enabled and any((entry.host, entry.port) == address for entry in self._cluster().controllers)

    def needs_tls(self, connection: socket.socket, address: Address) -> bool:
        """Return whether a new connection to the daemon at `address` must use TLS."""
        return not stays_on_host(connection) and self.is_enabled and address not in self._cluster().plain_nodes

    def secure(self, connection: socket.socket, address: Address) -> TlsSocket | None:
        """Start TLS with a daemon, unless it is on this host or has registered without TLS."""
        if not self.needs_tls(connection, address):
            return None
        is_controller = any(entry.port == address[1] for entry in self._cluster().controllers)
        return self.client().wrap(connection, address, self.pin, is_controller=is_controller)

    def take_idle(self, address: Address) -> TlsSocket | None:
        """Return the connection to `address` that was used last, if any."""
        return self._client.take_idle(address, self.pin) if self._client else None

    def release(self, connection: socket.socket) -> None:
        """Keep a TLS connection for the next request, and close any other."""
        if not (self._client and self._client.keep(connection)):
            connection.close()

    def client(self) -> DaemonClient:
        """Return the TLS sessions and the idle connections of this process."""
        if self._client is None:
            from flurm.net.tls_client import DaemonClient

            self._client = DaemonClient(self._trusted_files)
        return self._client

    def _trusted_files(self) -> list[Path]:
        authorities, rotation = self.state_dir / AUTHORITIES_FILE, self.state_dir / ROTATION_FILE
        return [authorities, rotation] if time.time() < (modified_s(rotation) or 0) else [authorities]

    def _cluster(self) -> ClusterConfig:
        from flurm.util.file_stamp import file_stamp  # A command on a single machine never gets here.

        if (stamp := file_stamp(self.state_dir / CACHE_FILE)) != self._cached[0]:
            try:
                self._cached = stamp, read_cache(self.state_dir)
            except ConfigError as error:
                raise OSError(str(error)) from error
        return self._cached[1]


PLAIN = Transport()
default = PLAIN
"""The transport of a caller that names none."""
_clusters: dict[Path, ClusterTransport] = {}


def set_default(config: Config) -> None:
    """Make all requests of this daemon's process use the transport of its cluster."""
    global default
    default = for_config(config)


def for_config(config: Config) -> Transport:
    """Return the transport to the daemons of the cluster that `config` describes."""
    if config.host_role:
        return _for_state_dir(Path(config.state_dir))
    # A command may have found only the slurm.conf that a joined host keeps in its state directory.
    if config.slurm_conf and os.access((directory := Path(config.slurm_conf).resolve().parent) / CACHE_FILE, os.F_OK):
        return _for_state_dir(directory)
    return PLAIN


def switched_cluster(config: Config | None = None) -> ClusterTransport | None:
    """Return the transport of a cluster, by default the daemon's, if it has switched to TLS. Raises OSError."""
    found = default if config is None else for_config(config)
    return found if isinstance(found, ClusterTransport) and found.is_enabled else None


def for_any_server(address: Address, transport: Transport | None = None) -> Transport:
    """Return the transport to a server that may be outside the cluster, and then has no certificate from its CA."""
    transport = transport or default
    return transport if transport.is_controller(address) else PLAIN


def for_command(pin: str) -> Transport:
    """Return the transport to the ports of a command. Slurm's own commands have no pin."""
    return CommandTransport(pin) if pin else PLAIN


def count_idle_connections() -> int:
    """Return how many descriptors this process keeps open for further requests."""
    return sum(cluster.idle_count for cluster in _clusters.values())


def stays_on_host(connection: socket.socket) -> bool:
    """Return whether the kernel delivers a connection's packets without a network."""
    local, peer = connection.getsockname()[0], connection.getpeername()[0]
    return bool(local == peer or peer.startswith("127."))


def modified_s(path: Path) -> float | None:
    """Return when a file was written, or None if there is none. Raises OSError if this user may not find out."""
    try:
        return path.stat().st_mtime
    except FileNotFoundError, NotADirectoryError:
        return None


def _for_state_dir(state_dir: Path) -> ClusterTransport:
    return _clusters.get(state_dir) or _clusters.setdefault(state_dir, ClusterTransport(state_dir))
