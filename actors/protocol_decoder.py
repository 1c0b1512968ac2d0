"""The protocol decoder actor, which owns the codecs that decode Slurm message bodies.

Calls: "status" -> dict.
Casts: CodecCrashed, when a codec raises an exception other than DecodeError.
Effects: sets `Published.decoder`, which connection handlers use on their own threads.

A codec that crashes three times is quarantined. Its message type is then refused, and all others keep working.
"""

from typing import Any

import msgspec
import structlog

from flurm.controller.environment import ControllerEnvironment
from flurm.otp import GenServer, NoReply, Ok, Reply, Sender
from protocol.codec import body_class, decode_body, message_name, prepare
from protocol.constants import MessageType
from protocol.errors import DecodeError
from protocol.schema import Record
from protocol.versions import Version

CRASHES_UNTIL_QUARANTINE = 3
PRECOMPILED_MESSAGES = (
    MessageType.REQUEST_SUBMIT_BATCH_JOB,
    MessageType.REQUEST_JOB_INFO,
    MessageType.MESSAGE_NODE_REGISTRATION_STATUS,
    MessageType.REQUEST_COMPLETE_BATCH_SCRIPT,
)

log = structlog.get_logger(__name__)


class CodecCrashed(msgspec.Struct, frozen=True):
    """A report of a bug: a Slurm message decoder raised an exception other than DecodeError."""

    msg_type: int
    version: int
    error: str


class Decoder:
    """An immutable, thread-safe decoder of Slurm RPC bodies that reports codec crashes."""

    def __init__(self, report: Any, quarantined: frozenset[tuple[int, int]] = frozenset()) -> None:
        """Set up a Slurm RPC decoder that refuses the (message type, version) pairs in `quarantined`.

        `report` is called with a CodecCrashed whenever decoding raises an unexpected exception.
        """
        self._report = report
        self.quarantined = quarantined

    def decode(self, msg_type: int, body: bytes, version: int) -> Record | None:
        """Decode the body of a Slurm RPC.

        Raises DecodeError if the body is invalid, or if its codec crashes or was disabled after repeated crashes.
        """
        if (msg_type, version) in self.quarantined:
            raise DecodeError(
                message_name(msg_type),
                "",
                0,
                "the decoder for this message type is in quarantine (disabled) after repeated crashes",
            )
        try:
            return decode_body(msg_type, body, version, trailing=True)
        except DecodeError:
            raise
        except Exception as error:
            self._report(CodecCrashed(msg_type, version, repr(error)))
            raise DecodeError(
                message_name(msg_type), "", 0, f"the decoder for this message type failed: {error!r}"
            ) from error


class State(msgspec.Struct):
    """The crash counts of Slurm message codecs and those disabled, by message type and version."""

    crashes: dict[tuple[int, int], int] = msgspec.field(default_factory=dict)
    quarantined: frozenset[tuple[int, int]] = frozenset()


class ProtocolDecoder(GenServer[ControllerEnvironment]):
    """An actor that precompiles common Slurm message codecs and disables those that keep crashing."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Publish a decoder that accepts all Slurm message types, and queue the precompilation of codecs."""
        self._publish(frozenset())
        return Ok(State(), continue_="compile")

    def handle_continue(self, what: Any, state: State) -> NoReply:
        """Precompile the codecs of the most common Slurm messages for protocol version 22.05."""
        for msg_type in PRECOMPILED_MESSAGES:
            body = body_class(msg_type)
            if body is not None:
                prepare(body, Version.V22_05)
        return NoReply(state)

    def handle_call(self, request: Any, sender: Sender, state: State) -> Reply:
        """Answer any request with the codec crash counts and the disabled message types."""
        return Reply(self.format_status(state), state)

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Count and log a reported codec crash, and disable the codec if it has crashed too often."""
        if not isinstance(message, CodecCrashed):
            raise NotImplementedError(repr(message))
        key = (message.msg_type, message.version)
        state.crashes[key] = state.crashes.get(key, 0) + 1
        log.error(
            "unexpected error in a Slurm message decoder",
            message=message_name(message.msg_type),
            version=message.version,
            error=message.error,
        )
        if state.crashes[key] >= CRASHES_UNTIL_QUARANTINE and key not in state.quarantined:
            state.quarantined |= {key}
            self._publish(state.quarantined)
        return NoReply(state)

    def _publish(self, quarantined: frozenset[tuple[int, int]]) -> None:
        """Publish a new Decoder that refuses the (message type, protocol version) pairs in `quarantined`."""
        system, name = self.system, self.name
        assert name is not None
        self.system.env.published.decoder = Decoder(lambda report: system.cast(name, report), quarantined)

    def format_status(self, state: State) -> Any:
        """Return the codec crash counts and the disabled codecs, by Slurm message name."""
        return {
            "crashes": {message_name(t): n for (t, _), n in state.crashes.items()},
            "quarantined": [message_name(t) for t, _ in state.quarantined],
        }
