"""Everything that a command waits for, in one queue. Of messages only those count whose credential is of the cluster's
daemons, or of this user."""

from __future__ import annotations

import contextlib
import os
import queue
import signal
import socket
import time
from collections.abc import Callable
from typing import Any

from flurm.bridge.users import uid_of
from flurm.client.connection import Controller
from flurm.client.credentials import sender_of
from flurm.client.errors import NotSetUp
from flurm.client.steps.ports import listen
from flurm.net.rpc import receive
from flurm.net.splice import splice
from protocol.auth import CredentialError, JwtSigner
from protocol.codec import decode_body
from protocol.constants import MessageType
from protocol.exchange import make_reply
from protocol.frame import decode_frame
from protocol.messages import NetForward, ReturnCode, StepId

__all__ = ["Inbox"]

_WINDOWS = 256
_LONGEST = 1 << 22


class Inbox:
    """Gives the records of messages that come to `port`, the signals that are caught, and whatever is `put`."""

    def __init__(self, controller: Controller) -> None:
        if isinstance(controller.signer, JwtSigner):
            raise NotSetUp("node daemons do not accept JWT authentication; unset SLURM_JWT")
        config = controller.config
        self._signer = controller.signer
        self._believed = {0, os.getuid(), uid_of(config.slurm_user), uid_of(config.slurmd_user)}
        self._events: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self.put = self._events.put
        self.display: Callable[[], socket.socket] | None = None
        """Connects to where nodes may have windows shown."""
        self.port = listen(config, self._hear, lasting=_WINDOWS)

    def catch(self, *signals: signal.Signals) -> None:
        """Have these come here, but for a hangup under nohup."""
        for each in signals:
            if each is not signal.SIGHUP or signal.getsignal(each) is not signal.SIG_IGN:
                signal.signal(each, lambda number, frame: self.put(signal.Signals(number)))

    def next(self, until_s: float | None = None) -> Any:
        """What comes next; None where nothing has by that time of the monotonic clock."""
        with contextlib.suppress(queue.Empty):
            return self._events.get(timeout=None if until_s is None else max(0, until_s - time.monotonic()))
        return None

    def _hear(self, connection: socket.socket) -> None:
        data = receive(connection, time.monotonic() + (connection.gettimeout() or 0), _LONGEST)
        frame = decode_frame(data or b"", is_request=True)
        with contextlib.suppress(CredentialError, NotSetUp):
            uid = sender_of(frame, self._signer, connection.getpeername()[0])
            if uid not in self._believed:
                return
            record = decode_body(frame.msg_type, frame.body, frame.version, trailing=True)
            if isinstance(step := getattr(record, "step_id", record), StepId):
                step.sluid = 0  # newer daemons add it, and the commands know a step by its numbers
            done = make_reply(
                frame, MessageType.RESPONSE_SLURM_RC, ReturnCode(), signer=self._signer, now_s=time.time(), peer_uid=uid
            )
            with contextlib.suppress(OSError):  # first, as this may be what the command ends at
                connection.sendall(done)
            if isinstance(record, NetForward) and self.display is not None:
                with self.display() as server:
                    splice(connection, server)
            elif record is not None:
                self.put(record)
