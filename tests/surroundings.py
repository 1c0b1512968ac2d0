"""The environment of a few of the controller's processes on their own."""

from actors.environment import ControllerEnvironment
from actors.published import Published
from flurm.bridge.shown.stats import Counters


def surroundings(published=None, **fields):
    """What a test says that there is, fields of its own too, and the defaults; whoever asks for more fails."""
    env = object.__new__(ControllerEnvironment)
    vars(env).update({"counters": Counters()}, published=Published(), **fields)
    for name, value in (published or {}).items():
        setattr(env.published, name, value)
    return env
