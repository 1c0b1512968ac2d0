"""The event queue of an interactive command.

Messages are accepted only if they are authenticated as coming from the cluster's daemons or the current user.
"""

import contextlib
import os
import queue
import signal
import socket
import time
from collections.abc import Callable
from typing import Any

from flurm.client.connection import ControllerClient
from flurm.client.credentials import authenticate_sender
from flurm.client.errors import NotConfiguredError
from flurm.client.startup import LONG_STEP_S
from flurm.client.steps.ports import callback_pin, listen
from flurm.net.rpc import receive
from flurm.net.splice import splice
from flurm.slurm.name_service import uid_of
from flurm.util.deferred_imports import load_deferred_modules
from protocol.auth.jwt import JwtSigner
from protocol.auth.munge import CredentialError
from protocol.codec import decode_body
from protocol.constants import MessageType
from protocol.exchange import make_reply
from protocol.frame import decode_frame
from protocol.messages.common import StepId
from protocol.messages.replies import ReturnCode
from protocol.messages.srun import NetForward

_MAX_X11_CONNECTIONS = 256
_MAX_MESSAGE_BYTES = 1 << 22


class Inbox:
    """The event queue of srun, salloc or sattach.

    It holds the daemon messages received on `port`, caught signals, and events passed to `put`.
    """

    def __init__(self, controller: ControllerClient) -> None:
        """Create the event queue and start listening for daemon messages on a port in SrunPortRange.

        Raises NotConfiguredError with JWT authentication, or if no port is free.
        """
        if isinstance(controller.signer, JwtSigner):
            raise NotConfiguredError("node daemons do not accept JWT authentication; unset SLURM_JWT")
        config = controller.config
        self._signer = controller.signer
        self._trusted_uids = {0, os.getuid(), uid_of(config.slurm_user), uid_of(config.slurmd_user)}
        self._events: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._load_at_s: float | None = time.monotonic() + LONG_STEP_S
        self.put = self._events.put
        self._ignored_signals: set[signal.Signals] = set()
        self.connect_display: Callable[[], socket.socket] | None = None
        """Opens a connection to the X11 display to which nodes may forward."""
        self.port = listen(config, self._handle_connection, long_lived=_MAX_X11_CONNECTIONS)
        self.pin = "" if controller.is_remote else callback_pin(config)
        """The certificate pin with which the controller reaches `port` over TLS."""

    def ignore_signals(self, *signals: signal.Signals) -> None:
        """Ignore these signals from now on, even if they are later passed to `catch_signals`."""
        self._ignored_signals.update(signals)
        for signum in signals:
            signal.signal(signum, signal.SIG_IGN)

    def catch_signals(self, *signals: signal.Signals) -> None:
        """Deliver these signals as events. SIGHUP stays ignored under nohup."""
        for signum in set(signals) - self._ignored_signals:
            if signum is not signal.SIGHUP or signal.getsignal(signum) is not signal.SIG_IGN:
                signal.signal(signum, lambda number, frame: self.put(signal.Signals(number)))

    def next_event(self, deadline_s: float | None = None) -> Any:
        """Return the next event, or None if none arrives by `deadline_s` on the monotonic clock."""
        if self._load_at_s is not None and (deadline_s is None or deadline_s > self._load_at_s):
            if time.monotonic() < self._load_at_s and (event := self._get(self._load_at_s)) is not None:
                return event
            self._load_at_s = None
            load_deferred_modules()
        return self._get(deadline_s)

    def _get(self, deadline_s: float | None) -> Any:
        with contextlib.suppress(queue.Empty):
            return self._events.get(timeout=None if deadline_s is None else max(0, deadline_s - time.monotonic()))
        return None

    def _handle_connection(self, connection: socket.socket) -> None:
        """Receive and acknowledge one message, then queue it, or relay it if it opens X11 forwarding.

        Only messages from root, the current user, SlurmUser or SlurmdUser are accepted.
        """
        data = receive(connection, time.monotonic() + (connection.gettimeout() or 0), _MAX_MESSAGE_BYTES)
        frame = decode_frame(data or b"", is_request=True)
        with contextlib.suppress(CredentialError, NotConfiguredError):
            uid = authenticate_sender(frame, self._signer, connection.getpeername()[0])
            if uid not in self._trusted_uids:
                return
            record = decode_body(frame.msg_type, frame.body, frame.version, trailing=True)
            if isinstance(step := getattr(record, "step_id", record), StepId):
                step.sluid = 0  # Newer daemons set this, but the commands identify steps by their numeric IDs.
            reply = make_reply(
                frame, MessageType.RESPONSE_SLURM_RC, ReturnCode(), signer=self._signer, now_s=time.time(), peer_uid=uid
            )
            with contextlib.suppress(OSError):  # Reply first, because the event may make the command exit.
                connection.sendall(reply)
            if isinstance(record, NetForward) and self.connect_display is not None:
                with self.connect_display() as server:
                    splice(connection, server)
            elif record is not None:
                self.put(record)
