"""FLURM's Python job submit plugin, loaded from job_submit.py next to slurm.conf.

    def job_submit(job, partitions, uid): ...
    def job_modify(job, record, partitions, uid): ...

`job` has readable and writable attributes with Slurm's field names. `record` and `partitions[name]` are dicts. Return
None to accept the request, or `raise Refused(code, message)` to reject it. `slurm` (constants and `log_user`) and
`Refused` are available without an import. Any other exception is logged and rejects the request.
"""

import ast
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import structlog

from flurm.bridge.jobs.job_submit_fields import CONSTANTS, Refused, job_fields, partitions_for
from flurm.controller.job_submit.plugins import SubmitRequest
from flurm.slurm.gres_spelling import choose_spelling, respell_fields

log = structlog.get_logger(__name__)


def python_literals(text: bytes) -> list[str]:
    """Return the contents of a Python script's string literals. Raises SyntaxError or ValueError."""
    nodes = ast.walk(ast.parse(text))
    return [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]


class PythonHook:
    """A loaded job_submit.py.

    The constructor propagates errors from executing the file, and raises ValueError if it defines neither function.
    """

    def __init__(self, path: Path, gres_spelling: str = "") -> None:
        """Execute the site's job_submit.py at `path`, with `slurm` and `Refused` predefined.

        Errors from the file propagate. Raises ValueError if it defines neither job_submit nor job_modify.
        """
        self._request: SubmitRequest | None = None
        slurm = SimpleNamespace(**CONSTANTS, log_user=self._log_user, log_info=log.info, log_error=log.error)
        self._namespace: dict[str, Any] = {
            "__name__": "job_submit",
            "__file__": str(path),
            "slurm": slurm,
            "Refused": Refused,
        }
        text = path.read_bytes()
        exec(compile(text, str(path), "exec"), self._namespace)  # noqa: S102  # The site's own code.
        if not {"job_submit", "job_modify"} & self._namespace.keys():
            raise ValueError(f"{path}: neither job_submit nor job_modify is defined")
        self._spelling = choose_spelling(gres_spelling, python_literals(text))

    def run(self, request: SubmitRequest, expired: Callable[[], bool]) -> int:
        """Call job_submit or job_modify, and return 0 or the error code that rejects the request."""
        function = self._namespace.get("job_submit" if request.job is None else "job_modify")
        if function is None:
            return 0
        self._request = request
        partitions = partitions_for(request.context, request.user_id)
        record = (
            () if request.job is None else (respell_fields(job_fields(request.context, request.job), self._spelling),)
        )
        try:
            function(request.view.with_spelling(self._spelling), *record, partitions, request.context.uid)
        except Refused as rejection:
            if rejection.message:
                request.messages.append(rejection.message)
            return rejection.code or -1
        return 0

    def _log_user(self, text: str) -> None:
        """Implement slurm.log_user, which adds a message for the user."""
        if self._request is not None:
            self._request.messages.append(str(text))
