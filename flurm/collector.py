"""Python's cycle collector, set for FLURM's programs: their records are many, live long, and make no cycles."""

import atexit
import gc


def spare_the_collector() -> None:
    """Look seldom, and not at all at the program's end, where that is a seventh of a command's time."""
    gc.set_threshold(5000)
    atexit.register(gc.freeze)
