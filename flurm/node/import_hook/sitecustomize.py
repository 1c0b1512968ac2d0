"""Makes a job's Python import the job's snapshot, where it would import the project that the snapshot was taken of.

`flurm.node.snapshot_paths` puts this directory on PYTHONPATH, so every Python of the job runs this file at its start,
whatever environment the job activates. It covers editable installs, additions to `sys.path`, and a script that is named
by its absolute path. A program that starts inside the project's own directory has chosen that, and is left alone.

This runs in the user's Python, so it must work with version 3.6 and import nothing of FLURM.
"""

# ruff: noqa: PTH100, PTH110, PTH117, PTH120

import os
import sys
from importlib import import_module, machinery, util

_JOB_DIR = os.path.realpath(os.environ.get("FLURM_JOB_DIR", "/"))
_ROOTS = [os.path.realpath(root) for root in os.environ.get("FLURM_SYNC_ROOTS", "").split("\n") if root]


def _is_within(path: str, directory: str) -> bool:
    return (path + "/").startswith(directory.rstrip("/") + "/")


def _in_snapshot(path: str) -> str | None:
    """Return the snapshot's counterpart of a path in the project, if it has one."""
    real, prefix = os.path.realpath(path), os.path.realpath(sys.prefix)
    for root in _ROOTS:
        is_environment = prefix != root and _is_within(prefix, root) and _is_within(real, prefix)
        if _is_within(real, root) and not is_environment and not _is_within(real, _JOB_DIR):
            counterpart = _JOB_DIR + real[len(root) :]
            if os.path.exists(counterpart):
                return counterpart
    return None


def _find_in_snapshot(path: str) -> machinery.FileFinder:
    """Return the finder for an entry of `sys.path` or `__path__` that lies in the project."""
    counterpart = _in_snapshot(path)
    for hook in sys.path_hooks if counterpart else ():
        try:
            return hook(counterpart or path)  # type: ignore[return-value]
        except ImportError:
            continue
    raise ImportError(path)


class _Redirect:
    """Goes before a finder that knows where its modules are, as that of an editable install does."""

    def __init__(self, finder: type[machinery.PathFinder]) -> None:
        self._finder = finder

    def find_spec(self, name: str, path: list[str] | None, target: None = None) -> machinery.ModuleSpec | None:
        spec = self._finder.find_spec(name, path, target)
        counterpart = spec and spec.has_location and spec.origin and _in_snapshot(spec.origin)
        return util.spec_from_file_location(name, counterpart) if counterpart else spec


def _restart_with_script_of_snapshot() -> None:
    arguments = getattr(sys, "argv", [""])
    counterpart = os.path.isabs(arguments[0]) and _in_snapshot(arguments[0])
    if counterpart:
        command = list(getattr(sys, "orig_argv", [sys.executable, *arguments]))  # Python 3.9 loses its own options.
        command[-len(arguments)] = counterpart
        os.execv(sys.executable, [sys.executable, *command[1:]])  # noqa: S606


def _redirect_imports() -> None:
    work_dir = os.path.realpath(".")
    if any(_is_within(work_dir, root) for root in _ROOTS) and not _is_within(work_dir, _JOB_DIR):
        return
    _restart_with_script_of_snapshot()
    sys.path_hooks.insert(0, _find_in_snapshot)
    sys.path_importer_cache.clear()
    standard = machinery.BuiltinImporter, machinery.FrozenImporter, machinery.PathFinder
    for finder in list(sys.meta_path):
        if finder not in standard and hasattr(finder, "find_spec"):
            sys.meta_path.insert(sys.meta_path.index(finder), _Redirect(finder))  # type: ignore[arg-type]


def _run_hidden_module() -> None:
    """Import the `sitecustomize` of the user or the distribution, which this one hides."""
    own, directory = sys.modules.pop(__name__), os.path.dirname(os.path.abspath(__file__))
    sys.path[:] = [entry for entry in sys.path if entry != directory]
    try:
        import_module(__name__)
    except ImportError as error:
        if error.name != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, own)


if __name__ == "sitecustomize":
    if "FLURM_JOB_DIR" in os.environ:
        _redirect_imports()
    _run_hidden_module()
