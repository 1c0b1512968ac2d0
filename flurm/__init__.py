"""Submit jobs and run Python functions on a FLURM or Slurm cluster.

The functions of this package use the default cluster, which is the one that `flurm squeue` would contact. Any call that
contacts a cluster can raise `flurm.Unreachable` or `flurm.Refused`.

Example:
    job = flurm.submit("python train.py", cpus=4, mem="8G", gpus=1)
    job.wait()
    print(job.output())
"""

__version__ = "0.6.0.dev0"

TYPE_CHECKING = False  # Importing `typing` would take longer than the rest of this module.
if TYPE_CHECKING:
    from flurm import aio as aio
    from flurm import testing as testing
    from flurm.api import *  # noqa: F403
else:
    _MODULES = ("aio", "testing")
    __all__ = [  # noqa: F405
        "Cluster", "Error", "Executor", "FileInfo", "Job", "JobFailed", "JobHistory", "JobInfo", "NoSuchJob",
        "NodeInfo", "Refused", "RunInfo", "TaskResult", "Unreachable", "WorkerLost", "cancel", "drain", "job", "jobs",
        "nodes", "resume", "submit", "sweep",
    ]  # fmt: skip
    _NAMES = (*__all__, "map")  # `from flurm import *` must not shadow the built-in `map`.

    # Names are imported on first use, because every command and daemon imports this package too.
    def __getattr__(name: str) -> object:
        """Import a public name or submodule on first access."""
        from importlib import import_module

        if name in _MODULES:
            return import_module(f"flurm.{name}")
        if name in _NAMES:
            return getattr(import_module("flurm.api"), name)
        raise AttributeError(f"module 'flurm' has no attribute {name!r}")

    def __dir__() -> list[str]:
        """List the attributes of the `flurm` package, including those that are imported on first use."""
        return sorted({*globals(), *_NAMES, *_MODULES})
