"""A partial controller environment for testing a few actors in isolation."""

from flurm.bridge.info.stats import Counters
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.published import Published


def make_controller_env(published=None, **fields):
    """Build a controller environment that has only the given fields and the defaults.

    The fields may include test-specific ones. Reading any other field raises AttributeError.
    """
    env = object.__new__(ControllerEnvironment)
    vars(env).update({"counters": Counters()}, published=Published(), **fields)
    for name, value in (published or {}).items():
        setattr(env.published, name, value)
    return env
