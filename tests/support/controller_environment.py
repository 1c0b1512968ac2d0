"""A partial controller environment for testing a few actors in isolation."""

from flurm.bridge.info.stats import Counters
from flurm.controller.environment import ControllerEnvironment
from flurm.controller.published import Published
from flurm.controller.read_replica.client import ReplicaClient


def make_controller_env(published=None, **fields):
    """Build a controller environment that has only the given fields and the defaults.

    The fields may include test-specific ones. Reading any other field raises AttributeError.
    """
    env = object.__new__(ControllerEnvironment)
    vars(env).update({"counters": Counters()}, published=Published(), **fields)
    vars(env).setdefault("read_replica", ReplicaClient(None))
    for name, value in (published or {}).items():
        setattr(env.published, name, value)
    return env
