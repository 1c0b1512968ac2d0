"""Who serves the MUNGE socket of this machine: a munged that runs, or we.

Where somebody answers at the path, that one serves, and we stand by: the path is tried again every few seconds, so
that clients find a socket when munged, or the other FLURM that served it, has ended. What must hold is that both use
the same key; a munged with another one is told of in the log, for Slurm's clients would be refused here.
"""

from __future__ import annotations

import threading

import structlog

from actors.net.credential_socket import NotASocket, NotSafe, PathTooLong, SocketInUse
from actors.net.munge_socket import MungeSocket
from flurm.config import Config, own_munge_socket_path
from flurm.net import munge_client
from flurm.threads import helper
from protocol.auth.munge import CredentialError, MungeKey, inspect
from protocol.auth.munged import EncodeRequest, Sealed
from protocol.errors import DecodeError

STANDBY_S = 5.0

log = structlog.get_logger(__name__)


class MungeService:
    """Serves the socket while nobody else does. `start`, then `close`; neither raises."""

    def __init__(self, path: str, key: MungeKey, *, standby_s: float = STANDBY_S) -> None:
        self.path = path
        self.socket: MungeSocket | None = None
        self._key = key
        self._standby_s = standby_s
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None

    @classmethod
    def of(cls, config: Config, key: MungeKey) -> MungeService | None:
        """The service that a configuration asks for, None where its clients prove who they are in another way."""
        return cls(own_munge_socket_path(config), key) if config.auth_type == "munge" else None

    def start(self) -> None:
        """Serve, or stand by while another does; where neither is possible the log says why."""
        try:
            self._serve()
        except SocketInUse:
            self._look_at_the_other()
            self._thread = helper("waits to take over the MUNGE socket", self._stand_by)
            self._thread.start()
        except (NotASocket, NotSafe, PathTooLong, OSError) as error:
            advice = (
                "for Slurm's commands to authenticate, run munged or set munge_socket to a path that FLURM can create"
            )
            log.warning("cannot create the MUNGE socket", path=self.path, reason=str(error), advice=advice)

    def close(self) -> None:
        """Stop serving, or standing by."""
        self._stop.set()
        if self._thread is not None:
            self._thread.join(self._standby_s)
        if self.socket is not None:
            self.socket.close()

    def _serve(self) -> None:
        self.socket = MungeSocket(self.path, self._key)
        log.info("serving the MUNGE socket", path=self.path)

    def _stand_by(self) -> None:
        while not self._stop.wait(self._standby_s):
            if self._is_served():
                continue
            try:
                self._serve()
            except SocketInUse:
                continue
            except (NotASocket, NotSafe, OSError) as error:
                log.warning(
                    "cannot take over the MUNGE socket after its previous server exited",
                    path=self.path,
                    reason=str(error),
                )
            return

    def _is_served(self) -> bool:
        """Whether the other still answers; it is asked for something, as a connection that asks nothing is logged."""
        try:
            munge_client.ask(self.path, EncodeRequest())
        except (FileNotFoundError, ConnectionRefusedError):
            return False
        except (OSError, DecodeError):
            return True
        return True

    def _look_at_the_other(self) -> None:
        """Tell whose credentials clients get, and whether they are any good here."""
        try:
            sealed = munge_client.ask(self.path, EncodeRequest())
            assert isinstance(sealed, Sealed)
            inspect(self._key, sealed.credential.decode())
        except CredentialError:
            advice = "set munge_key to the key file of that munged, or set munge_socket to a different path"
            log.warning(
                "the local munged uses a different key; its credentials will be rejected", path=self.path, advice=advice
            )
        except Exception as error:
            log.warning(
                "another process listens on the MUNGE socket but does not issue credentials",
                path=self.path,
                reason=str(error),
            )
        else:
            log.info("using the local munged, which has the same key", path=self.path)
