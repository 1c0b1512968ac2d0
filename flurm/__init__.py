"""FLURM: a workload manager that Slurm's own programs take for Slurm.

    job = flurm.submit("python train.py", cpus=4, mem="8G", gpus=1)
    job.wait()
    print(job.output())

    flurm.map(function, values)

`flurm.aio` has the same for asyncio, `flurm.testing` a cluster to throw away. Each name is imported when it is first
used: daemons and commands pass through here too.
"""

__version__ = "0.2.0.dev0"

TYPE_CHECKING = False  # importing `typing` takes longer than all else here
if TYPE_CHECKING:
    from flurm import aio as aio
    from flurm import testing as testing
    from flurm.api import *  # noqa: F403
else:
    _MODULES = ("aio", "testing")
    __all__ = [  # noqa: F405
        "Cluster", "Error", "Executor", "Job", "JobFailed", "JobInfo", "NoSuchJob", "NodeInfo", "Refused",
        "Unreachable", "WorkerLost", "cancel", "job", "jobs", "nodes", "submit",
    ]  # fmt: skip
    _NAMES = (*__all__, "map")  # `from flurm import *` leaves Python's own

    def __getattr__(name: str) -> object:
        from importlib import import_module

        if name in _MODULES:
            return import_module(f"flurm.{name}")
        if name in _NAMES:
            return getattr(import_module("flurm.api"), name)
        raise AttributeError(f"module 'flurm' has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *_NAMES, *_MODULES})
