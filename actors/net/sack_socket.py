"""Where users get tokens under auth/slurm, as from slurmctld and slurmd: no command of Slurm works without.

Its place is fixed, so only daemons that stand in for Slurm's, on a slurm.conf, serve it.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path

import structlog

from actors.net.credential_socket import CredentialSocket, NotASocket, NotSafe, NotYet, Peer, SocketInUse
from flurm.bridge import users
from flurm.config import Config
from protocol.auth import FrameSigner, Identity, TokenSigner, sack
from protocol.auth.identity import TokenIdentity

__all__ = ["SackSocket", "serve"]

log = structlog.get_logger(__name__)


class SackSocket(CredentialSocket):
    """Makes and checks tokens; they name the user and his groups while `tells_who` says so."""

    NAME = "SACK"

    def __init__(self, path: str, signer: TokenSigner, tells_who: Callable[[], bool]) -> None:
        self._signer, self._tells_who = signer, tells_who
        super().__init__(path)

    def reader(self) -> sack.Reader:
        return sack.Reader()

    def answer(self, request: bytes, peer: Peer) -> bytes:
        told = _told_of(peer.uid) if self._tells_who() else None
        return sack.answer(request, self._signer, Identity(peer.uid, peer.gid, told), time.time())


def serve(path: str, config: Config, signer: FrameSigner, tells_who: Callable[[], bool]) -> SackSocket | None:
    """The socket, where the configuration wants one and nobody else serves it; the log says what is in the way."""
    if config.slurm_conf is None or not isinstance(signer, TokenSigner):
        return None
    try:
        _make_for(Path(path).parent, signer)
        served = SackSocket(path, signer, tells_who)
    except SocketInUse:
        log.info("another process already serves the auth/slurm (SACK) socket", path=path)
        return None
    except (NotASocket, NotSafe, OSError) as error:
        advice = (
            "commands on this host cannot authenticate; make the socket's directory writable for this daemon, or "
            "run sackd"
        )
        log.warning("cannot create the auth/slurm (SACK) socket", path=path, reason=str(error), advice=advice)
        return None
    log.info("serving the auth/slurm (SACK) socket", path=path)
    return served


def _told_of(uid: int) -> TokenIdentity | None:
    if search := users.search_for_tokens(uid):
        raise NotYet(search)
    return users.for_tokens(uid)


def _make_for(directory: Path, signer: TokenSigner) -> None:
    """It belongs to whom the daemon is about to become, who removes the socket in the end."""
    if not directory.exists():
        directory.mkdir(exist_ok=True)
        directory.chmod(0o755)
        os.chown(directory, signer.uid, signer.gid)
