"""The `actors` package holds actors only. Their helpers belong in `flurm`."""

import importlib
import inspect
import pkgutil

import actors
from flurm.otp import GenServer


def defines_actor(module_name):
    classes = inspect.getmembers(importlib.import_module(module_name), inspect.isclass)
    return any(cls.__module__ == module_name and issubclass(cls, GenServer) for _, cls in classes)


def test_every_module_defines_an_actor():
    names = [module.name for module in pkgutil.walk_packages(actors.__path__, "actors.") if not module.ispkg]
    assert {"actors.node_manager", "actors.flurmd.registrar"} <= set(names)
    assert [name for name in names if not defines_actor(name)] == []
