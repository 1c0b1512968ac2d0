"""The join server, which gives the MUNGE key to nodes with a valid token, over TLS 1.3 on `join_port`.

The controller authenticates first, with a certificate from the cluster's CA, and the node then presents its token. Each
use is a command in the Raft log, so the cluster enforces revocation and use limits. A follower sends the node on to the
next controller.

Anyone can connect, so one deadline covers everything up to the token, and slots.py evicts unauthenticated connections
when there are too many.
"""

import contextlib
import re
import socket
import ssl
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import msgspec
import structlog

from flurm import tls
from flurm.config import Config, TlsFiles
from flurm.config.addresses import uses_ipv6
from flurm.config.key_file import MungeKeyFile
from flurm.config.records import bracket_ipv6
from flurm.controller import messages as m
from flurm.controller.join import certificates, messages, rotation, tokens
from flurm.controller.join.enrolment import ADDRESS, Enrolment, redirect_to_leader
from flurm.controller.join.messages import Assignment, JoinRequest, JoinResponse, MessageTooLongError, Step
from flurm.controller.join.rollout import RolloutService
from flurm.controller.join.slots import ConnectionSlots
from flurm.controller.join.tokens import InvalidJoinTokenError
from flurm.controller.names import JOB_MANAGER
from flurm.controller.peers.identity import TlsIdentity
from flurm.core.commands import AnyCommand, UseJoinToken
from flurm.core.effects import Rejected
from flurm.core.nodes.host_credentials import ROTATING, STALE, is_rotating
from flurm.net.ports import listen_on_families
from flurm.otp import OtpError
from flurm.tls.files import CA, CERTIFICATE, KEY, PREVIOUS_IDENTITY, CertificateError
from flurm.tls.issuing import DAY_S
from flurm.util.supervised_threads import ServiceThread
from flurm.util.threads import background_thread
from flurm.util.tls_socket import server_context
from protocol.admin_requests import MAX_REQUEST_BYTES
from protocol.auth.tokens import TokenKey

MAX_CONNECTIONS = 64
"""Connections served concurrently. Further ones wait in the backlog."""
TIMEOUT_S = 10.0
"""The time limit for receiving the token, and again for committing its use."""
CERTIFICATE_DAYS = 3650
RENEWAL_MARGIN_S = 30 * DAY_S
NODE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
ATTEMPT_ID = re.compile(r"[A-Za-z0-9_-]{16,64}")
_MAY_ADMINISTER = JoinResponse()
_NOT_AUTOMATIC = (
    "this host was removed, or missed a change of the cluster's keys; run `flurm join` here with a new token from "
    "`flurm nodes token create --role auto`"
)

log = structlog.get_logger(__name__)


class Placement(Protocol):
    """The placement of voters, as `flurm.controller.ha.voter_placement` implements it."""

    def answer(self, name: str, offered_address: str) -> Assignment:
        """Tell a host whether it must run a controller."""

    def has_spares(self) -> bool:
        """Return whether any spare has offered itself recently."""

    def run(self, stopped: threading.Event) -> None:
        """Make the changes that are due, until `stopped` is set."""


def ensure_join_certificate(config: Config) -> TlsFiles:
    """Return the TLS files of a standalone controller's join server, creating or renewing them if needed.

    The CA key is discarded, because it signs nothing else. Raises CertificateError.
    """
    directory = Path(config.state_dir) / tokens.STANDALONE_TLS_DIRECTORY
    files = TlsFiles(*(str(directory / name) for name in (CA, CERTIFICATE, KEY)))
    if not _has_valid_certificate(directory, config.cluster_name):
        ca_pair = tls.new_authority(config.cluster_name, now_s=time.time(), days=CERTIFICATE_DAYS)
        authority = tls.CertificateAuthority.from_issued(ca_pair)
        issued = tls.issue(authority, config.member_name, now_s=time.time(), days=CERTIFICATE_DAYS)
        tls.write_bundle(directory, tls.CertificateBundle.for_controller(authority, issued), force=True)
    return files


def _has_valid_certificate(directory: Path, cluster: str) -> bool:
    """Return whether `directory` has the join server's TLS files for `cluster`, not close to expiry."""
    if not all((directory / name).exists() for name in (CA, CERTIFICATE, KEY)):
        return False
    info = tls.describe(directory / CERTIFICATE)
    return tls.is_same_cluster(info.cluster, cluster) and info.until_s > time.time() + RENEWAL_MARGIN_S


class JoinServer:
    """The TLS server on `join_port` that gives the MUNGE key to nodes with a valid join token.

    It outlives all supervised processes. The constructor raises OSError or CertificateError.
    """

    def __init__(
        self,
        config: Config,
        system: Any,
        files: TlsFiles,
        munge_key: bytes,
        placement: Placement,
        administer: Callable[[str, bytes], bytes],
    ) -> None:
        """Listen on `join_port` and start handing out `munge_key` to nodes with a valid join token.

        `system` is the controller's actor system, which commits each use of a token. `administer` returns the response
        to the name and body of an automatic host's administrative request. Raises OSError or CertificateError.
        """
        self.files = files
        self._initial_key = munge_key
        self._cluster = config.cluster_name
        self._tls_context = self._load_context()
        self._system = system
        self._is_managed = config.host_role is not None
        self._enrolment = Enrolment(system, self._redeem_token, self._commit)
        self._rollouts = RolloutService(system.env, self._commit)
        self.placement = placement
        self._administer = administer
        self._slots = ConnectionSlots(MAX_CONNECTIONS)
        self._closed = False
        self._sockets = listen_on_families(config.slurmctld_host, config.join_port, in_each_family=uses_ipv6(config))
        self.address: tuple[str, int] = self._sockets[0].getsockname()[:2]
        for sock in self._sockets:
            ServiceThread("accepts connections from joining nodes", partial(self._accept, sock)).start()

    @property
    def munge_key(self) -> bytes:
        """The cluster's MUNGE key, which a managed controller may have replaced since it started."""
        key = self._system.env.authority.signer.key if self._is_managed else None
        return key.secret if isinstance(key, MungeKeyFile) else self._initial_key

    @property
    def key(self) -> TokenKey:
        """The key that signs the tokens of nodes and login hosts."""
        return tokens.derive_signing_key(self.munge_key)

    def signing_key(self, role: str) -> TokenKey:
        """Return the key that signs the tokens of a role. Raises InvalidJoinTokenError if there is none."""
        if role != tokens.NODE and not self._is_managed:
            raise InvalidJoinTokenError(f"{role} tokens require a cluster that was set up with `flurm init`")
        if role not in tokens.WITH_CA_KEY:
            return self.key
        try:
            return tokens.derive_controller_key(tls.read_authority(Path(self.files.certificate).parent))
        except CertificateError as error:
            raise InvalidJoinTokenError(str(error)) from error

    def close(self) -> None:
        """Stop accepting connections."""
        self._closed = True
        for sock in self._sockets:
            sock.shutdown(socket.SHUT_RDWR)
            sock.close()

    def _accept(self, listening: socket.socket) -> None:
        """Accept connections from joining nodes until the server closes, serving each on its own thread."""
        while not self._closed:
            try:
                sock, peer = listening.accept()
            except OSError as error:
                if not self._closed:
                    log.warning("cannot accept a connection on join_port", reason=str(error))
                    time.sleep(0.1)
                continue
            self._slots.acquire(sock, peer[0])
            try:
                background_thread("handles a node's join request", partial(self._serve, sock, peer[0])).start()
            except RuntimeError as error:  # The system cannot start another thread.
                self._slots.release(sock)
                sock.close()
                log.warning("cannot accept a connection on join_port", reason=str(error))

    def _serve(self, sock: socket.socket, peer: str) -> None:
        """Perform the TLS handshake with a joining node, answer its one request, and close the connection."""
        deadline_s = time.monotonic() + TIMEOUT_S
        try:
            sock.settimeout(TIMEOUT_S)
            # Wrap a duplicate, so that another thread can shut down `sock` without touching the TLS state.
            with self._refresh_context().wrap_socket(sock.dup(), server_side=True) as connection:
                line = messages.receive(connection, deadline_s)
                if line:
                    messages.send(connection, response := self._handle_request(line, sock, peer))
                    if response is _MAY_ADMINISTER:
                        self._serve_administrator(connection)
        except (OSError, MessageTooLongError) as error:
            log.warning("node join request failed", peer=peer, reason=str(error))
        finally:
            self._slots.release(sock)
            sock.close()

    def _serve_administrator(self, connection: ssl.SSLSocket) -> None:
        """Serve the one administrative request of an authenticated automatic host."""
        name, _, body = messages.receive(connection, time.monotonic() + TIMEOUT_S, MAX_REQUEST_BYTES).partition(b" ")
        if name:
            connection.sendall(self._administer(name.decode(errors="replace"), body) + b"\n")

    def _refresh_context(self) -> ssl.SSLContext:
        """Reload the TLS context so that a renewed certificate applies at once, keeping the old one on error."""
        try:
            self._tls_context = self._load_context()
        except CertificateError as error:
            log.error("cannot load the new TLS certificate; keeping the previous one", reason=str(error))
        return self._tls_context

    def _load_context(self) -> ssl.SSLContext:
        """Load the TLS server context for joining nodes.

        It is the one used between controllers, but for any controller name and without client certificates.
        """
        name = tls.describe(Path(self.files.certificate)).name
        context = TlsIdentity(self.files, self._cluster, name).contexts().server
        context.verify_mode = ssl.CERT_NONE
        context.sni_callback = self._choose_certificate
        return context

    def _choose_certificate(self, connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _: object) -> None:
        """Prove this controller to one that was down while the CA was replaced, and so trusts only the old one."""
        if name == messages.PREVIOUS_CA_NAME:
            with contextlib.suppress(OSError):  # This controller has joined since.
                connection.context = server_context(str(Path(self.files.certificate).with_name(PREVIOUS_IDENTITY)))

    def _handle_request(self, line: bytes, sock: socket.socket, peer: str) -> JoinResponse:
        """Verify a node's JSON join request, and return a response with the MUNGE key or an error."""
        try:
            request = msgspec.json.decode(line, type=JoinRequest)
            if not NODE_NAME.fullmatch(request.node) or not ATTEMPT_ID.fullmatch(request.attempt):
                raise InvalidJoinTokenError(
                    "invalid join request: expected a node name and an attempt ID of 16 to 64 letters and digits"
                )
            if request.step in (Step.FETCH, Step.CERTIFY, Step.UPGRADE):
                return self._deliver_keys(request, sock, peer)
            if request.step in (Step.ASSIGN, Step.ADMINISTER):
                return self._answer_automatic_host(request, sock, peer)
            role = tokens.decode_unverified(request.token).role
            if role not in tokens.WITH_NODE and request.step is None:
                raise InvalidJoinTokenError(f"this is a {role} token; use it with `flurm join`")
            claims = tokens.verify_token(self.signing_key(role), request.token, self._cluster, time.time())
            if claims.role != role:  # The key was chosen before the claims were verified.
                raise InvalidJoinTokenError("invalid join token: its role is ambiguous")
        except (InvalidJoinTokenError, msgspec.DecodeError, UnicodeDecodeError) as error:
            log.warning("node join request failed", peer=peer, reason=str(error))
            return JoinResponse(error=str(error))
        self._slots.mark_authenticated(sock)
        if request.step is None:
            response = self._redeem_token(claims.id, request)
        else:
            response = self._enrolment.handle(claims, request, peer)
        if response.authority:
            log.info("sent the CA and MUNGE keys to a new controller", node=request.node, peer=peer, token=claims.id)
        elif response.munge_key:
            log.info("sent the MUNGE key to a joining node", node=request.node, peer=peer, token=claims.id)
        elif response.error:
            log.warning(
                "node join request failed", node=request.node, peer=peer, token=claims.id, reason=response.error
            )
        return response

    def _redeem_token(self, token: str, request: JoinRequest) -> JoinResponse:
        """Commit one use of the join token with ID `token`, and return the MUNGE key or an error.

        Retries of the same attempt count once.
        """
        now_s = int(time.time())
        if (cluster := self._system.env.published.known_cluster) is None:
            return JoinResponse(error="the controller is starting", retry=True)
        if is_rotating(cluster, now_s):
            return JoinResponse(error=ROTATING)
        command = UseJoinToken(now_s=now_s, request_id=f"join/{token}/{request.attempt}", id=token, node=request.node)
        return self._commit(command) or JoinResponse(munge_key=self.munge_key)

    def _deliver_keys(self, request: JoinRequest, sock: socket.socket, peer: str) -> JoinResponse:
        """Answer a host that asks for new keys or a certificate, or reports on an upgrade."""
        published = self._system.env.published
        if not published.is_active_leader:
            return redirect_to_leader(self._system.env)
        if (host := rotation.authenticate(published.cluster, request)) is None:
            log.warning("request for new keys refused: unknown credential", node=request.node, peer=peer)
            return JoinResponse(error=STALE)
        self._slots.mark_authenticated(sock)
        if request.step is Step.CERTIFY:
            return certificates.certify(self._system.env.config, published.cluster, host, self.munge_key)
        if request.step is Step.UPGRADE:
            hosts = rotation.find_recipients(published.cluster, published.members.members, self.munge_key)
            if host not in hosts:
                return JoinResponse(error=STALE)
            return self._rollouts.handle(host, request.upgrade, hosts, self._system.env.release)
        if rotation.is_late_spare(published.cluster, host, published.members.members, time.time()):
            return JoinResponse(error=STALE)
        return rotation.deliver(published.cluster, host, self.munge_key, self._commit)

    def _answer_automatic_host(self, request: JoinRequest, sock: socket.socket, peer: str) -> JoinResponse:
        """Tell a host whether it must run a controller, or let it administer the cluster."""
        env = self._system.env
        if not (env.published.is_active_leader and env.published.known_cluster):
            return redirect_to_leader(env)
        host = rotation.authenticate_automatic_host(env.published.cluster, request, self.munge_key, time.time())
        if host is not None:
            self._slots.mark_authenticated(sock)
        if request.step is Step.ADMINISTER:
            if host is None:
                log.warning("administrative request refused: not an automatic host", node=request.node, peer=peer)
            return _MAY_ADMINISTER if host else JoinResponse(error=_NOT_AUTOMATIC)
        # A host that has been removed must still learn that it can stop its controller.
        is_offer = host is not None and ADDRESS.fullmatch(request.address)
        address = f"{bracket_ipv6(request.address)}:{env.config.raft_port}" if is_offer else ""
        try:
            return JoinResponse(assignment=self.placement.answer(request.node, address))
        except OtpError as error:
            return JoinResponse(error=str(error), retry=True)

    def _commit(self, command: AnyCommand) -> JoinResponse | None:
        """Commit a command, and return the response for the host if that fails."""
        try:
            reply = self._system.call(JOB_MANAGER, m.Request(command), TIMEOUT_S)
        except OtpError as error:
            return JoinResponse(error=str(error), retry=True)
        match reply:
            case m.Unavailable(reason, detail):
                return JoinResponse(error=detail or reason.value, retry=True)
            case Rejected(code, text):
                return JoinResponse(error=text or code.value)
        return None


__all__ = ["CertificateError", "JoinServer", "ensure_join_certificate"]
