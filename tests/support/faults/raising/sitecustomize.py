"""Exception injection for a controller that has this directory on its PYTHONPATH.

A trigger file beside flurm.toml (for example c1.raise) holds the string form of a message kind. The actor that receives
such a message deletes the file and raises.
"""

import sys
from contextlib import suppress
from pathlib import Path

from tests.support.exception_injection import InjectionPoint, inject_exceptions


def consume_trigger(_process, kind):
    """If the trigger file names this message kind, delete it and return when to raise; otherwise None."""
    trigger_file = Path(sys.argv[-1]).with_suffix(".raise")
    with suppress(FileNotFoundError):
        if trigger_file.read_text() == str(kind):
            trigger_file.unlink()
            return InjectionPoint.AFTER
    return None


if Path(sys.argv[0]).name == "flurm":
    injection = inject_exceptions(consume_trigger)  # the context exits if this reference is dropped
    injection.__enter__()
