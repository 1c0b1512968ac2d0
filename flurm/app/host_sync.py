"""Keeps the cached cluster configuration of a node or login host current.

The host polls the controllers, and so catches up after any outage. A reconfigure request makes a node poll at once.
The poll also keeps the cluster's names in /etc/hosts current (`host_names`), and the accounts (`account_sync`).
Only a confirmed leader answers, so its answer is taken even if the revision is older, as it is after a restore.
"""

import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator

import structlog

from flurm.app import client_conf, host_certificate
from flurm.app.account_sync import AccountSync, SyncError
from flurm.app.host_names import HostNames
from flurm.app.key_sync import KeySync
from flurm.app.release_sync import ReleaseSync
from flurm.bridge.cluster_config import (
    HOSTS_FLAG,
    MANAGED_HOST_FLAG,
    MIN_POLL_INTERVAL_S,
    USERS_FLAG,
    ConfigUpdate,
    decode_update,
)
from flurm.bridge.host_addresses import AddressTable
from flurm.config import Config, ConfigError, create_signer, load
from flurm.config.addresses import is_loopback
from flurm.config.directories import is_spare
from flurm.config.managed.cache import ClusterConfig, read_cache
from flurm.config.roles import ConfigRole
from flurm.net import dns_srv, rpc, transport
from flurm.node.daemon.controllers import describe_controller_error, return_code
from flurm.node.daemon.settings import PREFERRED_VERSION
from flurm.storage.errors import StorageError
from flurm.util.supervised_threads import ServiceThread
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.extensions import encode_request
from protocol.host_accounts import AccountReport, UserList, UserStatus
from protocol.messages import ConfigRequest, ConfigResponse

TIMEOUT_S, CONNECT_TIMEOUT_S = 5.0, 2.0
MAX_RETRY_DELAY_S, POLL_JITTER = 30.0, 0.25
MAX_RESPONSE_BYTES = 16 << 20
FIRST_REPORT_WAIT_S = 10.0
"""A node reports its accounts before it registers, so that it is never given a job for an account that it lacks."""

log = structlog.get_logger(__name__)


class HostSync:
    """The synchronization of one managed host. Call `refresh` before the daemon starts, then `start` and `close`."""

    def __init__(self, config: Config) -> None:
        """Prepare to update the files of the host with this configuration."""
        self._config = config
        self._owns_files = config.host_role != "controller" or is_spare(config.state_dir)
        """False for an embedded node daemon, which only watches the cache that its controller writes."""
        self._has_client_conf = False
        if self._owns_files:
            host_certificate.prepare_files(config)
        self._uses_tls = transport.switched_cluster(config) is not None
        self._wake = threading.Event()
        self._interval_s = MIN_POLL_INTERVAL_S
        self._preferred: tuple[str, int] | None = None
        self._problem = self._hosts_digest = ""
        self._closed = threading.Event()
        self._keys, self._certificate = KeySync(self._closed), KeySync(self._closed)
        self._releases = ReleaseSync()
        self.names = HostNames(config)
        self._accounts = AccountSync(config, self._fetch_users, self._send_accounts)
        self._user_status: UserStatus | None = None
        self._report_wait_s = FIRST_REPORT_WAIT_S

    @property
    def config(self) -> Config:
        """The host's configuration with the latest settings and controllers."""
        return self._config

    def start(self, on_change: Callable[[], None]) -> None:
        """Poll in the background, and call `on_change` after each change of the cache."""

        def poll() -> None:
            """Refresh the cache until `close`. The jitter spreads out hosts that booted together."""
            while not self._closed.is_set():
                self._wake.wait(self._interval_s * random.uniform(1 - POLL_JITTER, 1 + POLL_JITTER))  # noqa: S311
                self._wake.clear()
                if not self._closed.is_set() and self.refresh() and not self._closed.is_set():
                    on_change()

        ServiceThread("keeps the cluster configuration current", poll).start()

    def poll_now(self) -> None:
        """Make the background thread poll without further delay."""
        self._wake.set()

    def close(self) -> None:
        """Stop polling. The files stay, because running jobs use them."""
        self._closed.set()
        self._wake.set()

    def refresh(self) -> bool:
        """Update the cache and slurm.conf, and return whether anything changed. A failure is only logged."""
        previous, used_tls = self._config, self._uses_tls
        try:
            self._update_cache()
            self._problem = ""
        except (rpc.UnreachableError, ConfigError, StorageError, OSError) as error:
            if str(error) != self._problem:
                log.warning("cannot update the cluster configuration; using the cached copy", reason=str(error))
            self._problem, self._interval_s = str(error), min(self._interval_s, MAX_RETRY_DELAY_S)
            if self._owns_files:  # This host may have been interrupted while it replaced its key.
                self._keys.check(self._config, is_urgent=False)
        has_changed = self._config is not previous or self._uses_tls != used_tls  # The node then registers again.
        if self._owns_files and (has_changed or not self._has_client_conf):
            self._has_client_conf = client_conf.write(self._config)
            client_conf.link(self._config)
        self.names.follow(self._hosts_digest, self._fetch_hosts)
        self._accounts.follow(self._user_status, self._report_wait_s)
        self._report_wait_s = 0
        return has_changed

    def _fetch_users(self) -> UserList:
        try:
            return fetch_update(self._config, filter(None, [self._preferred]), with_users=True)[1].user_list
        except rpc.UnreachableError as error:
            raise SyncError(str(error)) from error

    def _send_accounts(self, report: AccountReport) -> None:
        assert self._preferred is not None
        try:
            response = rpc.call(
                self._preferred, MessageType.REQUEST_FORWARD_DATA, encode_request(report), version=PREFERRED_VERSION,
                signer=create_signer(self._config), timeout_s=TIMEOUT_S, connect_s=CONNECT_TIMEOUT_S,
                transport=transport.for_config(self._config),
            )  # fmt: skip
        except (rpc.UnreachableError, ProtocolError) as error:
            raise SyncError(str(error)) from error
        if (code := return_code(response)) != 0:
            raise SyncError(describe_controller_error(code))

    def _fetch_hosts(self) -> AddressTable | None:
        """Return the leader's address table, or None if that must wait for the next poll."""
        try:
            _, update = fetch_update(self._config, filter(None, [self._preferred]), with_hosts=True)
        except (rpc.UnreachableError, ConfigError) as error:
            log.info("cannot fetch the cluster's host names; will retry", reason=str(error))
            return None
        return AddressTable(update.hosts_digest, update.hosts) if update.hosts_digest else None

    def _update_cache(self) -> None:
        """Store the leader's configuration, provided that this host could start from it."""
        config = self._config
        current = cached = read_cache(config.state_dir)
        self._hosts_digest, self._user_status = "", None
        if self._owns_files:
            self._preferred, update = fetch_update(config, self._addresses(cached))
            current, self._interval_s, self._hosts_digest = update.cluster, update.interval_s, update.hosts_digest
            self._user_status = update.user_status
            if update.has_new_keys:
                self._keys.check(config, is_urgent=True)
            elif current.uses_tls and host_certificate.is_renewal_due(config):
                self._certificate.renew_certificate(config)
            self._releases.follow(config, update.rollout_id)
        if current != cached or (current.text, current.controllers) != (config.cluster_text, config.controllers):
            config = load(config.source, cluster=current, role=ConfigRole.NODE)
        if current != cached:
            client_conf.write_cache(config.state_dir, current)
            log.info("received the cluster configuration", revision=current.revision)
        if (config.cluster_text, config.controllers) != (self._config.cluster_text, self._config.controllers):
            self._config = config
        self._uses_tls = transport.switched_cluster(config) is not None

    def _addresses(self, cached: ClusterConfig) -> Iterator[tuple[str, int]]:
        """Yield the known controllers, then those in DNS, because all may have been replaced during an outage."""
        entries = *cached.controllers, *self._config.controllers, *self._config.slurmd.controllers
        known = dict.fromkeys((entry.host, entry.port) for entry in entries)
        yield from sorted(known, key=lambda address: address != self._preferred)
        if not known or not all(is_loopback(host) for host, _ in known):
            yield from (address for address in dns_srv.find_controllers() if address not in known)


def fetch_update(
    config: Config, addresses: Iterable[tuple[str, int]], *, with_hosts: bool = False, with_users: bool = False
) -> tuple[tuple[str, int], ConfigUpdate]:
    """Return the first controller that gives a verified answer, and that answer.

    Raises UnreachableError or ConfigError.
    """
    signer, failures = create_signer(config), []
    request = ConfigRequest(
        flags=MANAGED_HOST_FLAG | (HOSTS_FLAG if with_hosts else 0) | (USERS_FLAG if with_users else 0)
    )
    for address in addresses:
        try:
            response = rpc.call(
                address, MessageType.REQUEST_CONFIG, request,
                version=PREFERRED_VERSION, signer=signer,
                timeout_s=TIMEOUT_S, connect_s=CONNECT_TIMEOUT_S, limit=MAX_RESPONSE_BYTES,
                transport=transport.for_config(config),
            )  # fmt: skip
            if not isinstance(response.body, ConfigResponse):
                raise ValueError(describe_controller_error(return_code(response)))
            return address, decode_update(response.body, signer, time.time(), config.munge_ttl)
        except rpc.UnreachableError as error:
            failures.append(str(error))
        except (ProtocolError, ValueError) as error:
            failures.append(f"{address[0]}:{address[1]}: {error}")
    advice = "if the cluster has other controllers or keys now, run `flurm join` with a new token"
    raise rpc.UnreachableError(f"{'; '.join(failures) or 'no controller is known'}; {advice}")
