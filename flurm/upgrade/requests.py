"""The parts of an upgrade request that commands and daemons share: its options, and waiting for its outcome."""

import time
from collections.abc import Callable

TIMEOUT_S = 120.0
"""The default time in which a release must start and become healthy."""
IN_PROGRESS = "in progress: "
"""The prefix of a reply after which the client must ask for the outcome."""
NODE_RETRY = "retry of the embedded node's upgrade"
"""The method of a repeated upgrade to a release that only the controller has loaded."""
POLL_S = 0.3
MARGIN_S = 600.0
"""The time allowed for checking the release and draining the daemons."""


def await_outcome(
    reply: str, ask: Callable[[], str | None], report: Callable[[str], None], timeout_s: float = TIMEOUT_S
) -> str:
    """Return the final reply to an upgrade or rollback, and pass each new progress message to `report`.

    `ask` returns the current outcome, or None while the daemon does not answer. Raises TimeoutError.
    """
    # A controller and its embedded node daemon each have the timeout, and the rollback also takes time.
    deadline_s, reported = time.monotonic() + 3 * timeout_s + MARGIN_S, ""
    while reply.startswith(IN_PROGRESS):
        if reply != reported:
            report((reported := reply).removeprefix(IN_PROGRESS))
        if time.monotonic() > deadline_s:
            raise TimeoutError("the daemon has not reported the outcome; check `flurm versions` and its log")
        time.sleep(POLL_S)
        reply = ask() or reply
    return reply
