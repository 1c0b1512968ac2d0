"""Serves this host's MUNGE socket unless munged or another FLURM daemon already does.

If the socket is in use, the service stands by and checks every few seconds, so that it can take over when the other
server exits. Both must use the same key. A munged with a different key is logged, because its credentials would be
rejected.
"""

import threading

import structlog

from flurm.config import Config, builtin_munge_socket_path
from flurm.net import munge_client
from flurm.net.server.credential_socket import (
    NotASocketError,
    SocketInUseError,
    SocketPathTooLongError,
    UnsafeSocketPathError,
)
from flurm.net.server.munge_socket import MungeSocket
from flurm.slurm.local_accounts import this_host
from flurm.util.supervised_threads import ServiceThread
from protocol.auth.identity import UserNameLookup
from protocol.auth.munge import CredentialError, MungeKey, inspect_credential
from protocol.auth.munged import EncodeRequest, EncodeResponse
from protocol.auth.realm import LocalHost
from protocol.errors import DecodeError

STANDBY_S = 5.0

log = structlog.get_logger(__name__)


class MungeService:
    """A MUNGE socket server that stands by while another process serves it. `start` and `close` never raise."""

    def __init__(
        self,
        path: str,
        key: MungeKey,
        *,
        standby_s: float = STANDBY_S,
        user_names: UserNameLookup | None = None,
        host: LocalHost | None = None,
    ) -> None:
        """Prepare to serve MUNGE credentials with `key` at the socket `path`, once `start` is called.

        While another process serves the socket, it is checked every `standby_s`. The rest is as for `MungeSocket`.
        """
        self.path = path
        self.socket: MungeSocket | None = None
        self._key = key
        self._user_names, self._host = user_names, host
        self._standby_s = standby_s
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None

    @classmethod
    def from_config(cls, config: Config, key: MungeKey, user_names: UserNameLookup) -> MungeService | None:
        """Create the service for a configuration, or return None if it does not use MUNGE authentication."""
        if config.auth_type != "munge":
            return None
        if (host := this_host(config)) is not None:
            return cls(builtin_munge_socket_path(config), key, user_names=host.user_name, host=host)
        return cls(builtin_munge_socket_path(config), key, user_names=user_names if config.slurm_conf is None else None)

    def start(self) -> None:
        """Serve the socket, or stand by if it is in use. Log a warning if neither is possible."""
        try:
            self._serve()
        except SocketInUseError:
            self._check_existing_server()
            self._thread = ServiceThread("waits to take over the MUNGE socket", self._stand_by)
            self._thread.start()
        except (NotASocketError, UnsafeSocketPathError, SocketPathTooLongError, OSError) as error:
            advice = (
                "for Slurm's commands to authenticate, run munged or set munge_socket to a path that FLURM can create"
            )
            log.warning("cannot create the MUNGE socket", path=self.path, reason=str(error), advice=advice)

    def close(self, *, keeps_socket: bool = False) -> None:
        """Stop serving or standing by. With `keeps_socket`, clients wait for the daemon that replaces this process."""
        self._stop.set()
        if self._thread is not None:
            self._thread.join(self._standby_s)
        if self.socket is not None:
            self.socket.close(keeps_socket=keeps_socket)

    def _serve(self) -> None:
        """Bind the MUNGE socket and serve it in the background. Raises SocketInUseError if it is taken."""
        self.socket = MungeSocket(self.path, self._key, user_names=self._user_names, host=self._host)
        log.info("serving the MUNGE socket", path=self.path)

    def _stand_by(self) -> None:
        """Poll until the other server exits, then take over the socket."""
        while not self._stop.wait(self._standby_s):
            if self._is_served():
                continue
            try:
                self._serve()
            except SocketInUseError:
                continue
            except (NotASocketError, UnsafeSocketPathError, OSError) as error:
                log.warning(
                    "cannot take over the MUNGE socket after its previous server exited",
                    path=self.path,
                    reason=str(error),
                )
            return

    def _is_served(self) -> bool:
        """Return whether another process still serves the socket.

        This sends a real request, because munged logs empty connections.
        """
        try:
            munge_client.call_munged(self.path, EncodeRequest())
        except FileNotFoundError, ConnectionRefusedError:
            return False
        except OSError, DecodeError:
            return True
        return True

    def _check_existing_server(self) -> None:
        """Log whether the process that serves the socket issues credentials that are valid for our key."""
        try:
            response = munge_client.call_munged(self.path, EncodeRequest())
            assert isinstance(response, EncodeResponse)
            inspect_credential(self._key, response.credential.decode())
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
