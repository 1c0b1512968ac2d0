"""Keeps the names of the cluster's hosts in this host's /etc/hosts, so that they resolve without DNS.

A controller takes the names from its state, and other hosts from their poll of the leader. A node also takes those of
a job's nodes from the job's credential, so that a node that has just joined is known before its first job starts.
"""

import socket
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

import structlog

from flurm.app import etc_hosts, host_changes
from flurm.bridge.host_addresses import AddressTable, HostAddress, parse_alias_list
from flurm.config import Config
from flurm.util.file_stamp import file_stamp

HOSTS_FILE = Path("/etc/hosts")

log = structlog.get_logger(__name__)


class HostNames:
    """The daemon's copy of the address table. It changes nothing unless `host_changes` allows it. Thread-safe."""

    def __init__(self, config: Config) -> None:
        """Serve the host with this configuration."""
        self._config, self._lock = config, threading.Lock()
        self._table: AddressTable | None = None
        self._known: set[HostAddress] = set()
        self._additions = 0
        self._written: tuple[object, ...] = ()
        """The table and the state of the file after the last write. Tools such as cloud-init rewrite the file."""
        self._problem = ""

    def follow(self, digest: str, fetch: Callable[[], AddressTable | None]) -> None:
        """Bring the file up to date. `digest` is that of the cluster's table, which `fetch` returns, or empty."""
        if not self._is_enabled():
            return
        previous, additions = self._table, self._additions
        table = fetch() if digest and (previous is None or previous.digest != digest) else None
        with self._lock:
            if table is not None and self._additions == additions:  # A job may have brought newer addresses meanwhile.
                self._table, self._known = table, set(table.hosts)
            elif self._table is None:  # Nothing says which of the nodes of earlier jobs still exist.
                self._known = set()
            self._write()

    def add_job_nodes(self, alias_list: str) -> None:
        """Add or correct the nodes in a verified credential's alias list. The next poll replaces the whole table."""
        new = {host.name: host for host in parse_alias_list(alias_list) if host not in self._known}
        if not new or not self._is_enabled():
            return
        with self._lock:
            try:
                write_names(self._config, tuple(new.values()), is_complete=False)
            except OSError as error:
                self._report(error)
            self._table, self._additions = None, self._additions + 1
            self._known = {host for host in self._known if host.name not in new} | set(new.values())

    def _is_enabled(self) -> bool:
        try:
            return host_changes.is_enabled(self._config.state_dir)
        except OSError as error:
            self._report(error)
            return False

    def _write(self) -> None:
        try:
            if self._table is not None and self._written != (self._table, file_stamp(HOSTS_FILE)):
                write_names(self._config, self._table.hosts)
                self._written, self._problem = (self._table, file_stamp(HOSTS_FILE)), ""
        except OSError as error:
            self._report(error)

    def _report(self, error: OSError) -> None:
        if str(error) != self._problem:
            log.warning("cannot update the cluster's host names in /etc/hosts", reason=str(error))
        self._problem = str(error)


def write_names(config: Config, hosts: Sequence[HostAddress], *, is_complete: bool = True) -> None:
    """List these hosts in /etc/hosts if `host_changes` allows it, and no others if `is_complete`. Raises OSError."""
    with host_changes.locked(config.state_dir):
        if host_changes.is_enabled(config.state_dir):
            _edit(lambda text: _with_hosts(text, config, hosts if is_complete else _merge(text, config, hosts)))


def _merge(text: str, config: Config, nodes: Sequence[HostAddress]) -> list[HostAddress]:
    """Return the hosts that the file lists, updated with `nodes`. No node takes the name of a controller."""
    moved = {node.name for node in nodes} - {entry.name for entry in config.controllers}
    return [*(host for host in etc_hosts.list_hosts(text, config.cluster_name) if host.name not in moved), *nodes]


def _with_hosts(text: str, config: Config, hosts: Sequence[HostAddress]) -> str:
    hostname = socket.gethostname()
    own_names, own_address = [hostname, hostname.partition(".")[0]], None
    member = {"controller": config.controller_name, "node": config.slurmd.node_name}.get(config.host_role or "")
    for host in hosts:
        # Behind NAT, programs could not listen on the address that the cluster sees.
        if host.name == member and (address := etc_hosts.parse_address(host.address)) and _is_local(address):
            own_names, own_address = [*own_names, host.name], address
            break
    return etc_hosts.add_hosts(text, config.cluster_name, hosts, own_names, own_address)


def remove_names(config: Config) -> bool:
    """Undo `write_names`, and return whether that changed the file. Raises OSError."""
    with host_changes.locked(config.state_dir):
        return _edit(lambda text: etc_hosts.remove_hosts(text, config.cluster_name))


def _edit(change: Callable[[str], str]) -> bool:
    old = etc_hosts.read(HOSTS_FILE)
    if (new := change(old)) != old:
        etc_hosts.write(HOSTS_FILE, new)
    return new != old


def _is_local(address: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError:
        return False
    return True
