"""Submits commands that originate in a controller, from its console or accounting, to the leader.

Each command gets a request ID, so it can safely be resent to the next leader (`flurm.core.request_dedup`).
"""

import contextlib
import time
import uuid
from collections.abc import Callable

import msgspec

from flurm.controller import messages as m
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.names import JOB_MANAGER
from flurm.controller.peers import PeerError
from flurm.core import commands
from flurm.core.effects import Reply
from flurm.otp import OtpError, SystemPort
from flurm.util.threads import background_thread

COMMAND_CALL = "command"
"""The peer call kind for proposed commands."""
ATTEMPT_TIMEOUT_S, TIMEOUT_S, RETRY_DELAY_S = 3.0, 15.0, 0.1
MAX_COMMAND_BYTES = 12 << 20

_ReplyOrError = Reply | str
"""The command's reply, or an error message."""
_reply_decoder = msgspec.msgpack.Decoder(_ReplyOrError)


class UnconfirmedCommandError(Exception):
    """No leader confirmed the command, so it may or may not have been applied."""


def propose(
    system: SystemPort[BaseEnvironment], command: commands.AnyCommand, should_give_up: Callable[[], bool]
) -> Reply:
    """Submit a command to the current leader, with retries, and return its reply.

    `should_give_up` is checked after each failed attempt. Raises UnconfirmedCommandError.
    """
    env, payload = system.env, commands.encode(command.with_(request_id=uuid.uuid4().hex))
    if len(payload) > MAX_COMMAND_BYTES:
        raise UnconfirmedCommandError(
            f"the change exceeds the limit of {MAX_COMMAND_BYTES >> 20} MiB; split it into smaller changes"
        )
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        leader = env.published.leader
        result: _ReplyOrError = f"the leader {leader} does not answer"
        if env.peers is None or leader is None or leader == env.config.member_name:
            result = _submit_locally(system, payload)
        else:
            with contextlib.suppress(PeerError):
                result = _reply_decoder.decode(env.peers.call(leader, COMMAND_CALL, payload, ATTEMPT_TIMEOUT_S))
        if not isinstance(result, str):
            return result
        if time.monotonic() > deadline_s or should_give_up():
            reason = result if leader is not None else "there is no leader"
            raise UnconfirmedCommandError(
                f"no controller has confirmed the change ({reason}); check whether it was applied before you retry"
            )
        time.sleep(RETRY_DELAY_S)


def serve_proposal(system: SystemPort[BaseEnvironment], payload: bytes, respond: Callable[[bytes], None]) -> None:
    """Commit a command from another controller on a background thread, and respond with the result."""
    background_thread(
        "commits a change forwarded by another controller",
        lambda: respond(msgspec.msgpack.encode(_submit_locally(system, payload))),
    ).start()


def _submit_locally(system: SystemPort[BaseEnvironment], payload: bytes) -> _ReplyOrError:
    """Pass an encoded command to the local job manager, and return its reply or an error message."""
    try:
        reply: Reply | m.Unavailable = system.call(JOB_MANAGER, m.Request(commands.decode(payload)), ATTEMPT_TIMEOUT_S)
    except (OtpError, msgspec.DecodeError) as error:
        return str(error)
    return reply.detail or reply.reason.value if isinstance(reply, m.Unavailable) else reply
