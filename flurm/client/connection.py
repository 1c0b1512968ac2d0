"""The RPC client for a cluster's controllers, with authentication and failover.

The configuration is discovered by `flurm.config.discovery`. Any controller can serve any request, so the first
response is used. `flurm.client.failover` decides when to move on from a silent controller.

A controller that received a request but did not respond may have executed it. The next controller therefore gets the
identical frame, which the cluster deduplicates by its MUNGE credential (`flurm.core.request_dedup`).

After `flurm login URL`, the same requests travel through the cluster's gateways instead (`flurm.client.remote`).
"""

import contextlib
import copy
import errno
import os
import socket
import sys
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

import protocol.auth.jwt as jwt
import protocol.messages.credentials as credential_messages
from flurm.client import formatting, users
from flurm.client.credentials import current_user_credentials
from flurm.client.errors import STANDBY_ERRORS, CommandError, NotConfiguredError, RpcError
from flurm.client.failover import Failover
from flurm.client.login_selection import selected_login
from flurm.config.discovery import discover_config, is_unconfigured
from flurm.config.errors import ConfigError
from flurm.config.munge_key import SYSTEM_SOCKET, is_socket
from flurm.config.personal import ForeignListenerError, check_server
from flurm.config.records import Config
from flurm.core.records.name_case import ascii_lower
from flurm.net.rpc import NotConnectedError, UnreachableError
from flurm.net.transport import PLAIN, Transport, for_config
from protocol.auth.identity import FrameSigner, Signer
from protocol.constants import MESSAGE_BOUNDS, MessageType
from protocol.errno import Errno
from protocol.errors import EncodeError, ProtocolError
from protocol.exchange import make_request
from protocol.messages.accounting import DbCluster
from protocol.messages.job_info import BatchScript
from protocol.messages.replies import ReturnCode, ReturnCodeText
from protocol.schema import Record
from protocol.versions import Version

if TYPE_CHECKING:
    from flurm.client.remote.session import Session
    from flurm.client.remote.store import StoredLogin
    from flurm.net.gateway_client import GatewayClient


VERSION = Version.V22_05
"""The protocol version that the commands use, and whose output formats they reproduce."""
BACKOFF_S, MAX_BACKOFFS = 1.0, 120


class ControllerClient:
    """An RPC client for one cluster that fails over between its controllers."""

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        signer: FrameSigner,
        timeout_s: float = 10.0,
        names: Sequence[str] | None = None,
        cluster: str | None = None,
        credential_source: str | None = None,
        config: Config | None = None,
    ) -> None:
        """Set up a client for the controllers at `addresses`, without connecting.

        `names` are the controllers' display names, by default their hosts. `credential_source` describes the key, token
        or daemon behind `signer` for the message printed when a controller rejects the credential; None suppresses it.
        """
        self.config = config or Config()
        self.addresses = list(addresses)
        self.names = list(names or (host for host, _ in self.addresses))
        self.signer = signer
        self.timeout_s = timeout_s
        self.cluster = cluster
        self._credential_source = credential_source
        self.is_unreachable = False
        """Whether no controller responded to the last request."""
        self.failed_addresses: set[tuple[str, int]] = set()
        """Controllers that did not respond when last contacted."""
        self.is_remote = False
        """Whether this is a different cluster from the one in `config`."""
        self.federation = ""
        """The name of the cluster's federation, if known."""
        self.session: Session | None = None
        """The connection that carries all requests if this host is outside the cluster."""
        self._gateway: GatewayClient | None = None

    @property
    def is_remote_login(self) -> bool:
        """Whether this host is outside the cluster, so that it shares no users or files with it."""
        return self.session is not None

    @property
    def uid(self) -> int:
        """The user's uid on the cluster."""
        return os.getuid() if self.session is None else self.session.uid

    @property
    def transport(self) -> Transport:
        """The way to connect to the cluster's daemons. Another cluster has no certificates that this host trusts."""
        return PLAIN if self.is_remote else for_config(self.config)

    def gateway(self) -> GatewayClient:
        """Return a client for the cluster's gateways. Raises CommandError or RpcError."""
        if self.session is not None:
            return self.session.gateway
        if self._gateway is None:
            from flurm.client.gateways import connect_to_gateways, fetch_location

            self._gateway = connect_to_gateways(fetch_location(self.request, self.config), self.signer)
        return self._gateway

    def for_cluster(self, record: DbCluster) -> ControllerClient:
        """Return a copy of this client that talks to the given cluster."""
        client = copy.copy(self)
        client.switch_cluster(record)
        return client

    def switch_cluster(self, record: DbCluster) -> None:
        """Send future requests to the given cluster.

        All controllers of the local cluster are known, but only the leader of a remote one.
        """
        self.federation, name = record.fed_name or "", ascii_lower(record.name or "")
        if name != ascii_lower(self.cluster or ""):
            self.is_remote = name != ascii_lower(self.config.cluster_name)
            local_addresses = [(controller.host, controller.port) for controller in self.config.all_controllers]
            self.addresses = [(record.control_host or "", record.control_port)] if self.is_remote else local_addresses
            self.names = [host for host, _ in self.addresses]
        self.cluster = name

    def check_server(self, connection: socket.socket) -> None:
        """Raise OSError if the peer is another user's process on a port of the user's own cluster."""
        if not self.is_remote and self.config.state_dir:
            check_server(self.config, connection)

    def prefer_version(self, version: int) -> None:
        """Use at least this protocol version if it is supported. The base class does nothing."""

    def request(
        self,
        msg_type: MessageType,
        record: Record | None = None,
        *,
        address: tuple[str, int] | None = None,
        version: int = VERSION,
    ) -> Record:
        """Send a request and return the response body. Raises RpcError on an error code or no response.

        A message type newer than `version` is sent in the first version that has it. Requests are retried after a
        backoff response, except for submissions, whose callers decide how long to retry.
        """
        retries = 0 if msg_type in _SUBMISSIONS else MAX_BACKOFFS
        version = max(version, MESSAGE_BOUNDS.get(msg_type, (VERSION, VERSION))[0])
        # The cluster recognizes a repeated request only by its MUNGE credential.
        can_repeat = isinstance(self.signer, Signer)
        while True:
            try:
                if self.session is not None:
                    return self._request_through_gateway(self.session, msg_type, record, address, version)
                with self._failover([address] if address else self.addresses, version, can_repeat) as failover:
                    return self._request_once(msg_type, record, failover, version)
            except RpcError as error:
                if error.number != Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF or error.may_have_executed or not retries:
                    raise
            retries -= 1
            time.sleep(BACKOFF_S)

    def _request_through_gateway(
        self, session: Session, msg_type: MessageType, record: Record | None, address: object, version: int
    ) -> Record:
        """Send a request over the session of a remote login, which has its own failover."""
        if address or self.is_remote:
            raise CommandError("a request to a particular controller or another cluster needs a host of the cluster")
        try:
            response = session.ask_controller(msg_type, record, version)
        except RpcError as error:
            self.is_unreachable = error.unreachable
            if error.may_have_executed:
                _mark_in_doubt(error, msg_type)
            raise
        self.is_unreachable = False
        if code := _return_code(response.msg_type, response.body):
            raise RpcError(code, getattr(response.body, "err_msg", None))
        if response.body is None:
            raise RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)
        return response.body

    def _failover(
        self, addresses: Sequence[tuple[str, int]], version: int, can_repeat: bool
    ) -> contextlib.closing[Failover]:
        """Prepare the attempts of one request. Controllers that failed before come last, since they may hang."""
        # In a lab, another machine may be off for days, and each command would first wait for it.
        own_host = self.config.slurmctld_host if self.config.is_automatic_host else None
        failover = Failover(
            sorted(addresses, key=lambda address: (address in self.failed_addresses, address[0] != own_host)),
            lambda: self._make_ping(version),
            self.check_server,
            timeout_s=self.timeout_s,
            silence_s=self.config.tcp_timeout,
            can_repeat=can_repeat,
            transport=self.transport,
        )
        return contextlib.closing(failover)

    def _make_ping(self, version: int) -> bytes:
        """Return a REQUEST_PING frame with a new credential."""
        return make_request(MessageType.REQUEST_PING, None, version, self.signer, time.time())

    def _request_once(self, msg_type: MessageType, record: Record | None, failover: Failover, version: int) -> Record:
        """Try each controller in turn until one handles the request."""
        request, timed_out = b"", False
        unanswered: set[tuple[str, int]] = set()
        for target in failover:
            try:
                request = request if unanswered else make_request(msg_type, record, version, self.signer, time.time())
                response = failover.send(target, request)
            except EncodeError as error:
                raise CommandError(f"error: {error.field.replace('_', ' ')} is out of range") from None
            except (UnreachableError, ProtocolError) as error:
                self._record_failure(target, error)
                if not isinstance(error, NotConnectedError):
                    unanswered.add(target)
                    timed_out |= isinstance(error.__cause__, TimeoutError)
                    # Only a MUNGE credential identifies a request. Without one, resending could duplicate the job.
                    if msg_type in _SUBMISSIONS and not isinstance(self.signer, Signer):
                        break
                continue
            self.is_unreachable = False
            self.failed_addresses.discard(target)
            unanswered.discard(target)
            if code := _return_code(response.msg_type, response.body):
                if code in STANDBY_ERRORS and (unanswered or not failover.is_exhausted):
                    continue
                if failover.has_pending and code in _REPEAT_ERRORS:
                    continue
                if code == Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR:
                    self._print_auth_error(target)
                rpc_error = RpcError(code, getattr(response.body, "err_msg", None))
                raise _mark_in_doubt(rpc_error, msg_type) if unanswered and rpc_error.is_busy else rpc_error
            if response.body is not None:
                return response.body
            raise RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)
        no_response = RpcError(_CONNECTION_ERRNO, display_code=_TIMEOUT_ERRNO if timed_out else _CONNECTION_ERRNO)
        raise _mark_in_doubt(no_response, msg_type) if unanswered else no_response

    def _record_failure(self, target: tuple[str, int], error: UnreachableError | ProtocolError) -> None:
        """Mark a controller as failed. Raises NotConfiguredError if another user holds the only controller's port."""
        self.is_unreachable = True
        if isinstance(error.__cause__, PermissionError) and target not in self.failed_addresses:
            print(f"error: {error}", file=sys.stderr)  # A rejected certificate would look like an outage.
        self.failed_addresses.add(target)
        self._on_controller_failure(target, error)
        if isinstance(error.__cause__, ForeignListenerError) and len(self.addresses) == 1:
            raise NotConfiguredError(str(error)) from error

    def _on_controller_failure(self, address: tuple[str, int], error: Exception) -> None:
        """Handle the failure of one controller before the next is tried. This is a hook for subclasses."""

    def _print_auth_error(self, address: tuple[str, int]) -> None:
        """Print which credential was rejected, since the error code does not identify it."""
        if self._credential_source is not None:
            endpoint = "{}:{}".format(*address)
            print(f"error: {endpoint} {self._describe_auth_error()}", file=sys.stderr)

    def _describe_auth_error(self) -> str:
        """Return a phrase that names the rejected credential and the likely cause."""
        cause = "the cluster uses a different key, or the clocks are out of sync"
        if isinstance(self.signer, jwt.JwtSigner):
            cause = "the token has expired or belongs to another cluster; unset SLURM_JWT or get a new token"
        return f"rejected the credential created with {self._credential_source}: {cause}"

    def fetch[R: Record](
        self, expected: type[R], msg_type: MessageType, record: Record | None = None, version: int = VERSION
    ) -> R:
        """Send a request and return its response, raising RpcError unless it has the `expected` type.

        If stdout is a terminal, control characters in the response's strings are escaped.
        """
        body = self.request(msg_type, record, version=version)
        if not isinstance(body, expected):
            raise RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)
        if self._escapes_responses() and not _is_verbatim(expected):
            from flurm.client.terminal_records import escape_response

            escape_response(body)
        return body

    def _escapes_responses(self) -> bool:
        return sys.stdout.isatty()


_SUBMISSIONS = (
    MessageType.REQUEST_SUBMIT_BATCH_JOB,
    MessageType.REQUEST_SUBMIT_BATCH_HET_JOB,
    MessageType.REQUEST_RESOURCE_ALLOCATION,
    MessageType.REQUEST_HET_JOB_ALLOCATION,
)
_CONNECTION_ERRNO, _TIMEOUT_ERRNO = (
    Errno.SLURMCTLD_COMMUNICATIONS_CONNECTION_ERROR,
    Errno.SLURM_PROTOCOL_SOCKET_IMPL_TIMEOUT,
)
_SUBMISSION_IN_DOUBT_MESSAGE = (
    "the job was sent, but the controller did not reply; check squeue before you submit it again"
)
_REPEAT_ERRORS = (Errno.SLURM_PROTOCOL_AUTHENTICATION_ERROR, Errno.SLURMCTLD_COMMUNICATIONS_BACKOFF, errno.EAGAIN)
"""Rejections of a repeated request that say nothing about the original. A shared munged rejects it as a replay."""
_RETURN_CODE_TYPES = (MessageType.RESPONSE_SLURM_RC, MessageType.RESPONSE_SLURM_RC_MSG)


def find_cluster() -> Config:
    """Return the configuration of the user's cluster, from local files or else through DNS. Raises ConfigError.

    A host without munged could not authenticate to a cluster, so it makes no DNS query.
    """
    config = discover_config()
    if is_unconfigured(config) and is_socket(SYSTEM_SOCKET):
        from flurm.client.configless import fetch_config

        return fetch_config(config.state_dir) or config
    return config


def client_from_config(config: Config | None = None) -> ControllerClient:
    """Create a controller client for the current user from the given or discovered configuration.

    Without a configuration, the user's selected login comes first. Raises NotConfiguredError.
    """
    if config is None and (name := selected_login()):
        from flurm.client.remote import store

        return client_for_login(store.load(name))
    _use_directory(None)
    try:
        config = config or find_cluster()
        credentials = current_user_credentials(config)
    except ConfigError as error:
        raise NotConfiguredError(str(error)) from error
    addresses = [(controller.host, controller.port) for controller in config.all_controllers]
    names = [controller.name or controller.host for controller in config.all_controllers]
    return ControllerClient(
        addresses,
        credentials.signer,
        max(config.message_timeout, 1),
        names,
        config.cluster_name,
        credentials.source,
        config,
    )


def client_for_login(login: StoredLogin) -> ControllerClient:
    """Create a client that reaches a cluster through its gateways. Raises NotConfiguredError."""
    from flurm.client.remote.session import Session

    host, _, port = login.endpoint.rpartition(":")
    config = Config(cluster_name=login.account.cluster)
    # The signer has no token, because the gateway signs for the user.
    client = ControllerClient(
        [(host.strip("[]"), int(port))], jwt.JwtSigner(), cluster=config.cluster_name, config=config
    )
    client.session = Session(login)
    _use_directory(client.session)
    return client


def _use_directory(directory: users.Directory | None) -> None:
    """Resolve users through a gateway from now on, or on this host if `directory` is None."""
    if directory is not users.remote:
        users.remote = directory
        formatting.user_name.cache_clear()
        formatting.group_name.cache_clear()


def current_user_signer(config: Config) -> FrameSigner:
    """Return the credential signer for the current user. Raises NotConfiguredError or ConfigError."""
    return current_user_credentials(config).signer


def _mark_in_doubt(rpc_error: RpcError, msg_type: MessageType) -> RpcError:
    """Set `may_have_executed` on the error of a request that was sent but not answered.

    For a job submission, also adds advice to check squeue before resubmitting. Returns the same error.
    """
    rpc_error.may_have_executed = True
    if msg_type in _SUBMISSIONS:
        rpc_error.message = _SUBMISSION_IN_DOUBT_MESSAGE
    return rpc_error


def _is_verbatim(response: type[Record]) -> bool:
    """Return whether a response must be passed on byte for byte."""
    return response in (BatchScript, credential_messages.JobSbcastCred, credential_messages.StepCreateResponse)


def _to_int32(number: int) -> int:
    """Reinterpret an unsigned 32-bit value as signed."""
    return number - (1 << 32) if number >= 1 << 31 else number


def _return_code(msg_type: int, body: Record | None) -> int:
    """Return the error code of a response, or 0 if it reports success or carries data."""
    if isinstance(body, ReturnCode | ReturnCodeText) and msg_type in _RETURN_CODE_TYPES:
        return _to_int32(body.return_code)
    return 0
