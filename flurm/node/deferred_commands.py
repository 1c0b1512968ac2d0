"""Commands for steps that are waiting for the job's prolog, deferred until they have a stepd.

Only the latest suspend or resume and a termination are kept. Other signals are dropped, because they would kill a
script before it could set its traps.
"""

import contextlib
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

from flurm.node import spool
from flurm.slurm.launch.spec import StepKey

StepCommand = dict[str, Any]


class DeferredCommands:
    """Suspend, resume and termination commands for steps that are waiting for the job's prolog.

    They are saved in the spool to survive a flurmd restart. Guarded by the lock of `Launcher`.
    """

    def __init__(self, spool_dir: Path) -> None:
        """Start with no registered steps. Commands are saved in each step's directory in `spool_dir`."""
        self._spool_dir = spool_dir
        self._deferred: dict[StepKey, dict[str, StepCommand]] = {}

    def register(self, key: StepKey) -> None:
        """Start deferring commands for a step that waits for its prolog.

        Any commands that an earlier flurmd saved for the step are loaded.
        """
        self._deferred[key] = spool.read_record(self._spool_dir / key.name, spool.DEFERRED_COMMANDS) or {}

    def defer(self, command: StepCommand, matches: Callable[[StepKey], bool]) -> bool:
        """Save a stepd command for the matching steps that are waiting for their prolog.

        Only suspend, resume and termination are saved. Return whether the command was saved for any step.
        """
        category = _command_category(command)
        if category is None:
            return False
        keys = [key for key in self._deferred if matches(key)]
        for key in keys:
            self._deferred[key][category] = command
            with contextlib.suppress(OSError):
                spool.write_record(self._spool_dir / key.name, spool.DEFERRED_COMMANDS, self._deferred[key])
        return bool(keys)

    def pop(self, key: StepKey) -> list[StepCommand]:
        """Unregister a step and return its deferred commands. A termination supersedes the others."""
        deferred = self._deferred.pop(key, {})
        return [deferred["end"]] if "end" in deferred else list(deferred.values())


def _command_category(command: StepCommand) -> str | None:
    """Classify a stepd command for deferral while its step waits for the job's prolog.

    Return "pause" for suspend and resume, "end" for termination, or None if the command is not deferred.
    """
    if command["do"] in ("suspend", "resume"):
        return "pause"
    return "end" if command["do"] == "terminate" or command.get("signum") == signal.SIGKILL else None
