"""Commands that begin in a controller itself, at its console or with its accounts: carried out by whoever leads.

Each gets an id, so that it may be given to the next leader too (`flurm.core.answers`).
"""

from __future__ import annotations

import contextlib
import time
import uuid
from collections.abc import Callable

import msgspec

from actors import messages as m
from actors.names import JOB_MANAGER
from actors.net.peers import PeerError
from actors.surroundings import Surroundings
from flurm.core import commands
from flurm.core.effects import Reply
from flurm.otp import OtpError, SystemPort
from flurm.threads import helper

CALL = "command"
"""The kind of these calls on the peers' wire."""
TRY_S, PATIENCE_S, POLL_S = 3.0, 15.0, 0.1
MOST_BYTES = 12 << 20

_Came = Reply | str
"""The command's reply, or why there is none."""
_came = msgspec.msgpack.Decoder(_Came)


class Unconfirmed(Exception):
    """No leader has said what came of the command; the text says why."""


def propose(system: SystemPort[Surroundings], command: commands.AnyCommand, gives_up: Callable[[], bool]) -> Reply:
    """What came of a command; after each attempt in vain `gives_up` is asked. Raises Unconfirmed."""
    env, payload = system.env, commands.encode(command.with_(request_id=uuid.uuid4().hex))
    if len(payload) > MOST_BYTES:
        raise Unconfirmed(f"the change exceeds the limit of {MOST_BYTES >> 20} MiB; split it into smaller changes")
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        leader = env.published.leader
        came: _Came = f"the leader {leader} does not answer"
        if env.peers is None or leader is None or leader == env.config.member_name:
            came = _here(system, payload)
        else:
            with contextlib.suppress(PeerError):
                came = _came.decode(env.peers.call(leader, CALL, payload, TRY_S))
        if not isinstance(came, str):
            return came
        if time.monotonic() > deadline_s or gives_up():
            why = came if leader is not None else "there is no leader"
            raise Unconfirmed(
                f"no controller has confirmed the change ({why}); check whether it was applied before you retry"
            )
        time.sleep(POLL_S)


def serve(system: SystemPort[Surroundings], payload: bytes, answer: Callable[[bytes], None]) -> None:
    """Another controller has a command; it is answered from a thread that may wait."""
    helper(
        "commits a change forwarded by another controller",
        lambda: answer(msgspec.msgpack.encode(_here(system, payload))),
    ).start()


def _here(system: SystemPort[Surroundings], payload: bytes) -> _Came:
    try:
        reply: Reply | m.Unavailable = system.call(JOB_MANAGER, m.Request(commands.decode(payload)), TRY_S)
    except (OtpError, msgspec.DecodeError) as error:
        return str(error)
    return reply.detail or reply.reason.value if isinstance(reply, m.Unavailable) else reply
