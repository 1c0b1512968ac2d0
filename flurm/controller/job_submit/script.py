"""Script-based job submit plugins, reloaded on change. A version that fails to load is ignored."""

from collections.abc import Callable
from pathlib import Path
from typing import Protocol

import structlog

from flurm.controller.job_submit.plugins import SubmitRequest
from flurm.slurm.script_permissions import check_script_permissions
from flurm.util.file_stamp import file_stamp

log = structlog.get_logger(__name__)


class LoadedScript(Protocol):
    """The interface of a loaded Lua or Python job submit script."""

    def run(self, request: SubmitRequest, expired: Callable[[], bool]) -> int:
        """Return 0 to accept the request, or an error code. `expired` reports whether the time limit has passed."""
        ...


class ScriptPlugin:
    """A job submit plugin that reloads the script at `path` on change. Errors of the first load propagate."""

    def __init__(self, path: Path, load: Callable[[Path], LoadedScript]) -> None:
        """Check the permissions of the job submit script at `path`, and load it. Errors propagate.

        `load` is called again whenever the file changes.
        """
        self._path, self._load = path, load
        self._stamp = file_stamp(self._path)
        check_script_permissions(path)
        self._loaded = load(path)
        self.expired: Callable[[], bool] = lambda: False

    def run(self, request: SubmitRequest) -> int:
        """Run the latest loadable version of the job submit script. Return 0 to accept, or an error code."""
        self._reload_if_changed()
        return self._loaded.run(request, self.expired)

    def _reload_if_changed(self) -> None:
        """Reload the job submit script if its file has changed. On failure, log and keep the old version."""
        stamp = file_stamp(self._path)
        if stamp == self._stamp:
            return
        self._stamp = stamp
        try:
            check_script_permissions(self._path)
            self._loaded = self._load(self._path)
            log.info("job_submit: reloaded the changed script", file=str(self._path))
        except Exception as error:
            log.error(
                "job_submit: cannot load the changed script; using the previous script",
                file=str(self._path),
                reason=str(error),
            )
