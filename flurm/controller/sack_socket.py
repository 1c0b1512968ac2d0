"""The SACK socket, from which Slurm commands get their tokens under auth/slurm.

Its path is fixed, so only daemons that run from a slurm.conf in place of slurmctld or slurmd serve it.
"""

import os
import time
from collections.abc import Callable
from pathlib import Path

import structlog

from flurm.config import Config
from flurm.net.server.credential_socket import (
    CredentialSocket,
    LookupPendingError,
    NotASocketError,
    PeerProcess,
    SocketInUseError,
    UnsafeSocketPathError,
)
from flurm.slurm import name_service
from protocol.auth import FrameSigner, Identity, TokenSigner, sack
from protocol.auth.identity import TokenIdentity

log = structlog.get_logger(__name__)


class SackSocket(CredentialSocket):
    """A server that creates and verifies auth/slurm tokens.

    Tokens include the user's name and groups while `use_client_ids()` is true.
    """

    NAME = "SACK"

    def __init__(self, path: str, signer: TokenSigner, use_client_ids: Callable[[], bool]) -> None:
        """Start serving auth/slurm tokens, signed by `signer`, on the Unix socket at `path`.

        Tokens include the user's name and groups while `use_client_ids()` is true.
        """
        self._signer, self._use_client_ids = signer, use_client_ids
        super().__init__(path)

    def make_reader(self) -> sack.SackReader:
        """Return a new parser for the SACK requests of one connection."""
        return sack.SackReader()

    def handle_request(self, request: bytes, peer: PeerProcess) -> bytes:
        """Create an auth/slurm token for the process `peer`, or verify one, and return the encoded reply."""
        identity = _token_identity(peer.uid) if self._use_client_ids() else None
        return sack.handle_request(request, self._signer, Identity(peer.uid, peer.gid, identity), time.time())


def start_sack_socket(
    path: str, config: Config, signer: FrameSigner, use_client_ids: Callable[[], bool]
) -> SackSocket | None:
    """Start serving the SACK socket. Return None if it is not configured, in use or cannot be created."""
    if config.slurm_conf is None or not isinstance(signer, TokenSigner):
        return None
    try:
        _create_socket_directory(Path(path).parent, signer)
        server = SackSocket(path, signer, use_client_ids)
    except SocketInUseError:
        log.info("another process already serves the auth/slurm (SACK) socket", path=path)
        return None
    except (NotASocketError, UnsafeSocketPathError, OSError) as error:
        advice = (
            "commands on this host cannot authenticate; make the socket's directory writable for this daemon, or "
            "run sackd"
        )
        log.warning("cannot create the auth/slurm (SACK) socket", path=path, reason=str(error), advice=advice)
        return None
    log.info("serving the auth/slurm (SACK) socket", path=path)
    return server


def _token_identity(uid: int) -> TokenIdentity | None:
    """Return the user details to put in a token. Raises LookupPendingError while they are being looked up."""
    if lookup := name_service.prefetch_token_identity(uid):
        raise LookupPendingError(lookup)
    return name_service.token_identity(uid)


def _create_socket_directory(directory: Path, signer: TokenSigner) -> None:
    """Create the SACK socket's directory if it is missing, owned by the signer's user.

    The daemon will switch to that user, who must later remove the socket.
    """
    if not directory.exists():
        directory.mkdir(exist_ok=True)
        directory.chmod(0o755)
        os.chown(directory, signer.uid, signer.gid)
