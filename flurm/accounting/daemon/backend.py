"""flurmdbd's backend: the registry and history of many clusters, in a database that a second flurmdbd may share.

Controllers' events are written to a file before they are acknowledged, so a database outage can last any time. A
database that was restored in the meantime counts as unavailable until the daemon restarts. Only the operator knows when
the restore is complete, and controllers that received a partial registry would reject their users.
"""

import threading
import time
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Any

import structlog

from flurm.accounting.backend import AccountingBackend
from flurm.accounting.daemon.update_sender import PUSH_TIMEOUT_S, UpdateSender
from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.event_types import AccountingEvent
from flurm.accounting.history import registry_store
from flurm.accounting.importing.source import NOT_IMPORTED, needs_import
from flurm.accounting.session import ClientSession
from flurm.accounting.store import AccountingStore
from flurm.config import Config, ConfigError
from flurm.config.reconfigure import effective_config
from flurm.core.records.registry import INITIAL_REGISTRY, ClusterRecord, Registry, Row, with_cluster
from flurm.net import rpc
from flurm.net.persistent import PersistentRpcError
from flurm.net.transport import for_any_server
from flurm.storage.errors import StorageError
from protocol.auth import FrameSigner
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError

HANDOVER_TIMEOUT_S = 1.5
"""How long a controller may stay connected after its successor has taken over."""

log = structlog.get_logger(__name__)


class DbdBackend(AccountingBackend):
    """The storage and cluster tracking of flurmdbd, FLURM's replacement for slurmdbd.

    `stopping` is set when the daemon should exit.
    """

    def __init__(self, config: Config, read_config: Callable[[], Config], signer: FrameSigner) -> None:
        """Set up the accounting daemon's store. Users, accounts and QOS are loaded on first use.

        `read_config` reloads the configuration, and `signer` signs the RPCs sent to controllers.
        """
        super().__init__(AccountingStore(Path(config.state_dir), config.accounting_url))
        self._config, self._read_config, self._signer = config, read_config, signer
        self._registry: Registry | None = None
        self._controllers: dict[str, tuple[ClusterRecord, ClientSession]] = {}
        self._update_senders: dict[str, UpdateSender] = {}
        self._lock = threading.RLock()
        self._was_rolled_back = False
        self.store.check_writable = self._load_registry
        self.stopping = threading.Event()

    @property
    def config(self) -> Config:
        """The accounting daemon's active configuration."""
        return self._config

    def registry(self) -> Registry:
        """Return the cached clusters, users, accounts and QOS, loading them from the database at first."""
        return self._registry or self._refresh_registry()

    def run_maintenance(self) -> bool:
        """Reload users and accounts, check which clusters are online, and maintain the accounting store.

        Return whether more work remains.
        """
        self._refresh_registry()
        self._update_offline_flags()
        return super().run_maintenance()

    def _update_offline_flags(self) -> None:
        """Mark clusters as offline or online according to whether their controllers are reachable.

        slurmctld may return without registering. A controller that has disconnected but still answers pings, such as a
        former FLURM leader, stays listed until its successor registers.
        """
        for cluster, session in self._controllers.copy().values():
            is_offline = session.is_closed and not self.stopping.is_set() and not self._responds_to_ping(cluster)
            with self._lock:
                if (
                    self._controllers.get(cluster.name) == (cluster, session)
                    and self._set_offline(cluster, is_offline)
                    and is_offline
                ):
                    del self._controllers[cluster.name]

    def _set_offline(self, cluster: ClusterRecord, is_offline: bool) -> bool:
        """Store a cluster's offline flag unless its address has changed. Return False on a commit conflict."""
        registry = self.registry()
        stored = registry.sites.get(cluster.name, cluster)
        if stored.is_disconnected == is_offline or (stored.host, stored.port) != (cluster.host, cluster.port):
            return True
        return self.commit(registry.version, [stored.with_(is_disconnected=is_offline)], ())

    def _responds_to_ping(self, cluster: ClusterRecord) -> bool:
        """Return whether the cluster's registered controller answers REQUEST_PING."""
        address, ping = (cluster.host, cluster.port), MessageType.REQUEST_PING
        try:
            rpc.call(
                address,
                ping,
                None,
                version=cluster.version,
                signer=self._signer,
                timeout_s=PUSH_TIMEOUT_S,
                transport=for_any_server(address),
            )
        except rpc.UnreachableError, ProtocolError:
            return False
        return True

    def _load_registry(self) -> Registry:
        """Read the latest clusters, users, accounts and QOS from the accounting database.

        Raises `AccountingUnavailableError` also if the database needs an import or has lost changes.
        """
        database, cached = self.store.database(), self._registry or INITIAL_REGISTRY
        if self._registry is None and needs_import(database):
            raise AccountingUnavailableError(NOT_IMPORTED)
        try:
            if self._was_rolled_back:
                registry_store.check_continuity(database, cached)
                self._was_rolled_back = False
            return registry_store.load_latest(database, cached)
        except registry_store.RegistryRolledBackError:
            self._was_rolled_back = True
            raise

    def _refresh_registry(self) -> Registry:
        """Reload and return the clusters, users, accounts and QOS, and push changes to the controllers.

        The controllers of removed clusters are disconnected.
        """
        with self._lock:
            latest = self._registry = self._load_registry()
            for cluster in latest.sites.values():
                if cluster.deleted and (connected := self._controllers.pop(cluster.name, None)):
                    connected[1].is_closed = True
                elif cluster.port and not cluster.deleted:
                    self._update_senders.setdefault(
                        cluster.name, UpdateSender(cluster.name, latest, self._signer)
                    ).push(latest)
            return latest

    def check_can_commit(self) -> None:
        """Raise AccountingUnavailableError unless the database can take user, account or QOS changes now."""
        self._load_registry()
        registry_store.check_writable(self.store.flushed_database())

    def commit(self, base_version: int, rows: Sequence[Row], events: Sequence[AccountingEvent]) -> bool:
        """Write changed user, account, QOS or cluster rows with their events, and notify the controllers.

        Return False if another change was committed after the registry version `base_version`.
        """
        self._load_registry()
        committed = registry_store.commit_rows(self.store.flushed_database(), base_version, rows, events)
        self._refresh_registry()
        return committed

    def await_controllers(self) -> None:
        """Wait up to PUSH_TIMEOUT_S for the controllers to receive the accounting updates being sent."""
        until_s = time.monotonic() + PUSH_TIMEOUT_S
        for sender in self._update_senders.copy().values():
            sender.wait(until_s)

    def has_user_sessions(self) -> bool:
        """Return whether any client other than a controller is connected. Such clients disconnect soon."""
        controllers = [session for _, session in self._controllers.copy().values()]
        return any(session not in controllers for session in self.clients.copy())

    def register(self, cluster: ClusterRecord, session: Any) -> ClusterRecord:
        """Register `session` as a cluster's controller, and return the cluster's record with its ID.

        A known cluster can register during a database outage. Raises PersistentRpcError if the cluster has another live
        controller.
        """
        if (conflict := self._conflicting_controller(cluster)) is not None:
            session.is_closed = True
            log.error(
                text := f"Cluster {cluster.name} already has another controller registered at "
                f"{conflict.host}:{conflict.port}"
            )
            raise PersistentRpcError(Errno.ESLURM_INVALID_CLUSTER_NAME, text)
        self._controllers.pop(cluster.name, None)
        try:
            cluster = self._store_registration(cluster)
        except AccountingUnavailableError:
            if not self.registry().has(cluster):
                raise
            cluster = cluster.with_(id=cluster.id or self.registry().sites[cluster.name].id)
        self._controllers[cluster.name], session.is_controller = (cluster, session), True
        if sender := self._update_senders.get(cluster.name):
            sender.reset_backoff()
        return cluster

    def _conflicting_controller(self, cluster: ClusterRecord) -> ClusterRecord | None:
        """Return the registration of another live controller of the same cluster, or None."""
        other, session = self._controllers.get(cluster.name, (cluster, None))
        if session is None or session.is_closed or (other.host, other.port) == (cluster.host, cluster.port):
            return None
        return other if self._responds_to_ping(other) and not _wait_for_disconnect(session) else None

    def _store_registration(self, cluster: ClusterRecord) -> ClusterRecord:
        """Commit a controller's address, adding its cluster if needed, and return the cluster's row."""
        while True:
            before = self.registry()
            after, used_ids = with_cluster(before, cluster.name), {item.id for item in before.sites.values()}
            row = after.sites[cluster.name]
            cluster_id = cluster.id or row.id or next(item for item in count(2) if item not in used_ids)
            row = row.with_(
                id=cluster_id,
                host=cluster.host,
                port=cluster.port,
                version=cluster.version,
                flags=cluster.flags,
                is_disconnected=False,
            )
            rows = list(after.with_rows([row]).rows_since(before))
            if not rows or self.commit(before.version, rows, ()):
                return row

    def store_events(self, cluster: str, events: Sequence[AccountingEvent], session: Any) -> None:
        """Durably queue a cluster's accounting events for the database. Raises AccountingUnavailableError.

        If the cluster has no connected controller, a `session` from its registered host is taken to be that.
        """
        row, (_, other) = self.registry().sites.get(cluster), self._controllers.get(cluster, (None, None))
        if (
            row is not None
            and row.host == session.peer
            and (other is None or other.is_closed)
            and not session.is_closed
        ):
            self._controllers[cluster], session.is_controller = (row, session), True
        try:
            if events:
                self.store.outbox.add_durably(cluster, int(time.time()), events)
        except StorageError as error:
            raise AccountingUnavailableError(str(error)) from error

    def reconfigure(self) -> None:
        """Reload the accounting daemon's configuration, except for settings that need a restart.

        Raises PersistentRpcError, and changes nothing, if it is invalid.
        """
        try:
            new_config = self._read_config()
        except ConfigError as error:
            log.error("flurmdbd cannot reload its configuration; keeping the previous one", reason=str(error))
            raise PersistentRpcError(Errno.SLURM_ERROR, str(error)) from error
        self._config = effective_config(self._config, new_config)
        for warning in new_config.warnings:
            log.warning(warning)
        if new_config.accounting_url != self.store.url:
            log.warning("restart flurmdbd to apply the changed database, user or password")

    def shut_down(self) -> None:
        """Ask the accounting daemon to exit, without waiting for it."""
        self.stopping.set()


def _wait_for_disconnect(session: ClientSession) -> bool:
    """Wait up to `HANDOVER_TIMEOUT_S` for the session to close, and return whether it did."""
    until_s = time.monotonic() + HANDOVER_TIMEOUT_S
    while not session.is_closed and time.monotonic() < until_s:
        time.sleep(HANDOVER_TIMEOUT_S / 50)
    return session.is_closed
