"""Where a controller hands the cluster's key to nodes that show a token: a port of its own (`join_port`), over TLS 1.3.

The controller proves itself first, with its certificate of the cluster's authority; the node then shows its token. What
a signature cannot say - whether the token was revoked, how often it may still be used - is decided by the cluster: each
use is a command in its log. A controller that does not lead sends the node to the next one.

Strangers may connect too: for everything up to the token there is one deadline, and places.py says who has to go where
too many stand there.
"""

from __future__ import annotations

import re
import socket
import ssl
import time
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import structlog

from actors import messages as m
from actors.names import JOB_MANAGER
from actors.net.joining import messages, tokens
from actors.net.joining.messages import Answer, Join, TooLong
from actors.net.joining.places import Places
from actors.net.joining.tokens import BadToken
from actors.net.peers.identity import Tls
from flurm import tls
from flurm.config import Config, TlsFiles
from flurm.config.addresses import uses_ipv6
from flurm.core.commands import UseJoinToken
from flurm.core.effects import Rejected
from flurm.net.ports import listening_at_all_of
from flurm.otp import OtpError
from flurm.threads import helper
from flurm.tls.files import CA, CERTIFICATE, KEY, CertificateError
from flurm.tls.making import DAY_S

AT_ONCE = 64
"""Connections that are served at a time; further ones wait in the backlog."""
PATIENCE_S = 10.0
"""How long a node may take from its first byte to the token's last, and the cluster to count a use of it."""
OWN_DAYS = 3650
RENEWED_BEFORE_S = 30 * DAY_S
NODE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
ATTEMPT = re.compile(r"[A-Za-z0-9_-]{16,64}")

log = structlog.get_logger(__name__)


def own_files(config: Config) -> TlsFiles:
    """Certificate and key of a controller that has no others to prove itself to: made on first use, and kept.

    The authority's key is not: it makes nothing else. Raises CertificateError.
    """
    place = Path(config.state_dir) / "join"
    files = TlsFiles(*(str(place / name) for name in (CA, CERTIFICATE, KEY)))
    if not _is_good(place, config.cluster_name):
        authority_made = tls.new_authority(config.cluster_name, now_s=time.time(), days=OWN_DAYS)
        authority = tls.Authority.of(authority_made)
        issued = tls.issue(authority, config.member_name, now_s=time.time(), days=OWN_DAYS)
        tls.write(place, tls.Bundle.of_controller(authority, issued), force=True)
    return files


def _is_good(place: Path, cluster: str) -> bool:
    if not all((place / name).exists() for name in (CA, CERTIFICATE, KEY)):
        return False
    said = tls.describe(place / CERTIFICATE)
    return tls.is_same_cluster(said.cluster, cluster) and said.until_s > time.time() + RENEWED_BEFORE_S


class JoinDoor:
    """The port and who stands at it; outlives every process of the tree. Raises OSError, CertificateError."""

    def __init__(self, config: Config, system: Any, files: TlsFiles, munge_key: bytes) -> None:
        self.files = files
        self.key = tokens.key_of(munge_key)
        self._munge_key = munge_key
        self._cluster = config.cluster_name
        self._shown = self._read()
        self._system = system
        self._places = Places(AT_ONCE)
        self._closed = False
        self._sockets = listening_at_all_of(config.slurmctld_host, config.join_port, in_each_family=uses_ipv6(config))
        self.address: tuple[str, int] = self._sockets[0].getsockname()[:2]
        for each in self._sockets:
            helper("accepts connections from joining nodes", partial(self._accept, each)).start()

    def close(self) -> None:
        """Let nobody in any more."""
        self._closed = True
        for each in self._sockets:
            each.shutdown(socket.SHUT_RDWR)
            each.close()

    def _accept(self, listening: socket.socket) -> None:
        while not self._closed:
            try:
                plain, peer = listening.accept()
            except OSError as error:
                if not self._closed:
                    log.warning("cannot accept a connection on join_port", reason=str(error))
                    time.sleep(0.1)
                continue
            self._places.take(plain, peer[0])
            helper("handles a node's join request", partial(self._serve, plain, peer[0])).start()

    def _serve(self, plain: socket.socket, peer: str) -> None:
        deadline_s = time.monotonic() + PATIENCE_S
        try:
            plain.settimeout(PATIENCE_S)
            # A duplicate: `plain` may be shut down by another thread, which must not touch the TLS library's state.
            with self._context().wrap_socket(plain.dup(), server_side=True) as connection:
                line = messages.receive(connection, deadline_s)
                if line:
                    messages.send(connection, self._answer(line, plain, peer))
        except (OSError, TooLong) as error:
            log.warning("node join request failed", peer=peer, reason=str(error))
        finally:
            self._places.leave(plain)
            plain.close()

    def _context(self) -> ssl.SSLContext:
        """Made for each node anew, so that a renewed certificate counts at once, where its files go together."""
        try:
            self._shown = self._read()
        except CertificateError as error:
            log.error("cannot load the new TLS certificate; keeping the previous one", reason=str(error))
        return self._shown

    def _read(self) -> ssl.SSLContext:
        """As for the other controllers, but that a node has no certificate, and takes a controller of any name."""
        name = tls.describe(Path(self.files.certificate)).name
        context = Tls(self.files, self._cluster, name).contexts().server
        context.verify_mode = ssl.CERT_NONE
        return context

    def _answer(self, line: bytes, plain: socket.socket, peer: str) -> Answer:
        try:
            wish = msgspec.json.decode(line, type=Join)
            if not NODE_NAME.fullmatch(wish.node) or not ATTEMPT.fullmatch(wish.attempt):
                raise BadToken(
                    "invalid join request: expected a node name and an attempt ID of 16 to 64 letters and digits"
                )
            claims = tokens.prove(self.key, wish.token, self._cluster, time.time())
        except (BadToken, msgspec.DecodeError) as error:
            log.warning("node join request failed", peer=peer, reason=str(error))
            return Answer(error=str(error))
        self._places.know(plain)
        answer = self._use(claims.id, wish)
        if answer.munge_key:
            log.info("sent the MUNGE key to a joining node", node=wish.node, peer=peer, token=claims.id)
        else:
            log.warning("node join request failed", node=wish.node, peer=peer, token=claims.id, reason=answer.error)
        return answer

    def _use(self, token: str, wish: Join) -> Answer:
        """Have the cluster count this use, once however often the node has to ask."""
        command = UseJoinToken(
            now_s=int(time.time()), request_id=f"join/{token}/{wish.attempt}", id=token, node=wish.node
        )
        try:
            reply = self._system.call(JOB_MANAGER, m.Request(command), PATIENCE_S)
        except OtpError as error:
            return Answer(error=str(error), again=True)
        match reply:
            case m.Unavailable(reason, detail):
                return Answer(error=detail or reason.value, again=True)
            case Rejected(code, text):
                return Answer(error=text or code.value)
        return Answer(munge_key=self._munge_key)


__all__ = ["CertificateError", "JoinDoor", "own_files"]
