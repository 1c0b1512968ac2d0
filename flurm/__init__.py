"""Submit jobs and run Python functions on a FLURM or Slurm cluster.

The functions of this package use the default cluster, which is the one that `flurm squeue` would contact. Any call that
contacts a cluster can raise `flurm.Unreachable` or `flurm.Refused`.

Example:
    job = flurm.submit("python train.py", cpus=4, mem="8G", gpus=1)
    job.wait()
    print(job.output())
"""

__version__ = "0.4.0.dev0"

TYPE_CHECKING = False  # Importing `typing` would take longer than the rest of this module.
if TYPE_CHECKING:
    from flurm import aio as aio
    from flurm import testing as testing
    from flurm.api import *  # noqa: F403
else:
    import sys as _sys
    from _frozen_importlib_external import PathFinder as _PathFinder  # Unlike `importlib`, this is always loaded.

    _MODULES = ("aio", "testing")
    __all__ = [  # noqa: F405
        "Cluster", "Error", "Executor", "Job", "JobFailed", "JobHistory", "JobInfo", "NoSuchJob", "NodeInfo", "Refused",
        "RunInfo", "Unreachable", "WorkerLost", "cancel", "job", "jobs", "nodes", "submit",
    ]  # fmt: skip
    _NAMES = (*__all__, "map")  # `from flurm import *` must not shadow the built-in `map`.

    # Names are imported on first use, because every command and daemon imports this package too.
    def __getattr__(name: str) -> object:
        """Import a public name or submodule on first access."""
        from importlib import import_module

        if name in _MODULES or name == "threads":  # Earlier releases documented `flurm.threads` without an import.
            return import_module(f"flurm.{name}")
        if name in _NAMES:
            return getattr(import_module("flurm.api"), name)
        raise AttributeError(f"module 'flurm' has no attribute {name!r}")

    def __dir__() -> list[str]:
        """List the attributes of the `flurm` package, including those that are imported on first use."""
        return sorted({*globals(), *_NAMES, *_MODULES})

    class _MovedModuleFinder:
        """An import finder that falls back to `flurm.aliases` for a FLURM module that has no file."""

        @staticmethod
        def find_spec(name, path=None, target=None):
            """Return the spec of a FLURM module by its current or former name, or None."""
            if path is None or name.partition(".")[0] not in ("flurm", "protocol", "actors"):
                return None
            spec = _PathFinder.find_spec(name, path, target)
            # A moved package can leave its __pycache__ behind, which looks like a namespace package without an origin.
            if (spec is not None and spec.origin is not None) or name.startswith("flurm.aliases"):
                return spec
            from flurm.aliases.importer import find_moved_module

            return find_moved_module(name)

    if _PathFinder in _sys.meta_path:
        _sys.meta_path.insert(_sys.meta_path.index(_PathFinder), _MovedModuleFinder)
