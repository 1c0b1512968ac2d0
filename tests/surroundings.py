"""A partial controller environment for testing a few actors in isolation."""

from actors.environment import ControllerEnvironment
from actors.published import Published
from flurm.bridge.shown.stats import Counters


def make_controller_env(published=None, **fields):
    """Build a controller environment that has only the given fields and the defaults.

    The fields may include test-specific ones. Reading any other field raises AttributeError.
    """
    env = object.__new__(ControllerEnvironment)
    vars(env).update({"counters": Counters()}, published=Published(), **fields)
    for name, value in (published or {}).items():
        setattr(env.published, name, value)
    return env
