"""The line of `flurm status`, `flurm join` and the web UI that says how many machines may fail."""

from typing import Any

import msgspec

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.extensions import ask
from flurm.util.terminal_text import pluralize
from protocol.extensions import GetFaultTolerance


def fetch(controller: ControllerClient) -> dict[str, Any] | None:
    """Return the leader's `FaultTolerance` as a JSON object, or None if no leader answers or it is too old."""
    try:
        return msgspec.structs.asdict(ask(controller.request, GetFaultTolerance()))
    except RpcError, CommandError, NotConfiguredError:
        return None


def describe(tolerance: dict[str, Any]) -> str:
    """Return the result of `fetch` in words."""
    failures, voters, failed = tolerance["failures"], tolerance["voters"], tolerance["failed"]
    if len(voters) == 1:
        return f"no machine may fail: {voters[0]} is the only controller, and it takes three to survive a failure"
    verdict = f"{pluralize(failures, 'machine')} may fail" if failures else "no machine may fail"
    text = f"{verdict}: {len(voters) - len(failed)} of {len(voters)} controllers are working"
    if not failed:
        return text
    return f"{text}; {', '.join(failed)} {'are' if len(failed) > 1 else 'is'} down or cannot store changes"
