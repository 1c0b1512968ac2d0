"""The actor that converts what earlier releases have stored on this node.

Infos    "convert", its own timer; Converted, from its thread
Effects  runs `flurm.node.daemon.conversions`

It looks once after each start of the daemon, and is idle from then on. The previous release reads what it converts, so
an upgrade can still roll back.
"""

from typing import Any

import msgspec
import structlog

from flurm.node.daemon import conversions
from flurm.node.daemon.environment import NodeEnvironment
from flurm.otp import GenServer, NoReply, Ok, OtpError
from flurm.util.linked_pool import LinkedPool

START_DELAY_S, RETRY_S = 5.0, 600.0
"""The time until the first attempt, and after a failure."""

log = structlog.get_logger(__name__)


class Converted(msgspec.Struct, frozen=True):
    """The end of an attempt, with the time until the next one if anything is left."""

    delay_s: float | None


class Converter(GenServer[NodeEnvironment]):
    """The actor that brings this node's stored files into the current format."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Begin once the node has had time to register."""
        self.send_after(START_DELAY_S, "convert")
        return Ok(LinkedPool("converts stored files", 1))

    def handle_info(self, message: Any, state: LinkedPool) -> NoReply:
        """Start an attempt, or plan the next."""
        match message:
            case "convert":
                state.submit(self._convert)
            case Converted(delay_s) if delay_s is not None:
                self.send_after(delay_s, "convert")
        return NoReply(state)

    def terminate(self, reason: Any, state: LinkedPool) -> None:
        """Leave the thread. An interrupted conversion is repeated."""
        state.shutdown(wait=False, cancel_futures=True)

    def _convert(self) -> None:
        result = Converted(RETRY_S)
        try:
            conversions.convert(self.system)
            result = Converted(None)
        except (OSError, OtpError) as error:
            log.warning("cannot convert the files of an earlier release; will retry", reason=str(error))
        finally:
            self.system.info(self.pid, result)
