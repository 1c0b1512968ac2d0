"""`--json[=VERSION]` and `--yaml[=VERSION]`: the documents that REST answers with (`flurm.rest`), printed by a command.

Commands import this when one of the two is given.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.net.persistent import TurnedDown
from flurm.rest import answers, operations, versions
from flurm.rest.calls import Call, Operation, Result
from flurm.rest.operations.accounts import THINGS
from flurm.rest.shapes import Row
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.schema import Record

__all__ = ["VERSIONS", "Printer"]

VERSIONS = tuple(versions.BY_NAME)
_NOT_THERE = (
    Errno.ESLURM_INVALID_JOB_ID,
    Errno.ESLURM_INVALID_NODE_NAME,
    Errno.ESLURM_INVALID_PARTITION_NAME,
    Errno.ESLURM_RESERVATION_INVALID,
)


class Printer:
    """In the form that a command's options name. Raises CommandError, with status 0 where they ask for the versions."""

    def __init__(self, program: str, options: Mapping[str, str | None], controller: Controller) -> None:
        self._program, self._is_yaml, self._controller = program, "yaml" in options, controller
        named = (options.get("yaml") or options.get("json") or "latest").removeprefix("data_parser/")
        if named == "list":
            print("\n".join(VERSIONS))
            raise CommandError("", 0)
        if (version := versions.NEWEST if named == "latest" else versions.BY_NAME.get(named)) is None:
            raise CommandError(
                f"{program}: error: unknown data_parser version {named}; valid versions are "
                f"{', '.join(VERSIONS)}, latest"
            )
        self._call = Call(version, controller.config, self._ask, controller.signer)
        self._call.check_server = controller.check_server

    def answer(self, path: str, query: Mapping[str, Any] | None = None, name: str | None = None) -> int:
        """Print what a GET of this path below /slurm/VERSION/ gives; the exit status. A name that nothing has is no
        error here: its list is empty."""
        operation = self._operation(path)
        self._call.name = name or ""
        result = operations.carry_out(operation, self._call, dict(query or {}))
        errors = self._call.scene.errors
        errors[:] = [each for each in errors if each.number not in _NOT_THERE]
        return self.document(operation.answer, result)

    def jobs(self, query: Mapping[str, Any], choose: Callable[[list[Any]], list[Any]]) -> int:
        """Print those of the controller's jobs that `choose` keeps; the exit status."""
        operation = self._operation("jobs/")
        if (result := operations.carry_out(operation, self._call, dict(query))) is not None:
            for job in result["jobs"]:
                job.job_id = job.job_id or job.step_id.job_id
            result["jobs"] = choose(result["jobs"])
        return self.document(operation.answer, result)

    def listed(self, question: int, records: list[Any]) -> int:
        """Print what the keeper of accounts has answered a question with; the exit status."""
        things = next(each for each in THINGS if each.question == question)
        return self.document(things.rows, {things.key: records})

    def statistics(self, stats: Record) -> int:
        """Print those of the keeper of accounts; the exit status."""
        return self.document(self._operation("diag/", "slurmdb").answer, {"statistics": stats})

    def document(self, rows: Iterable[Row], result: Result | None) -> int:
        """Print one of any rows; the exit status."""
        meta = answers.Meta(self._call, "", "", os.getuid(), os.getgid(), sys.argv)
        document = answers.entries(rows, result, meta)
        try:
            if self._is_yaml:
                sys.stdout.write(b"".join(answers.as_yaml(document)).decode())
            else:
                line = b"".join(answers.as_json(document))
                is_compact = os.environ.get("SLURM_JSON") == "compact"
                print((line.rstrip() if is_compact else msgspec.json.format(line)).decode())
        finally:
            self._call.close()
        return int(bool(self._call.scene.errors))

    def _operation(self, path: str, area: str = "slurm") -> Operation:
        found = next(each for each in operations.AREAS[area] if each.route == f"GET {path}")
        if found.since > self._call.scene.version:
            raise CommandError(
                f"{self._program}: error: this output requires data_parser version "
                f"{versions.name(found.since)} or newer"
            )
        return found

    def _ask(self, msg_type: int, record: Record | None, release: int) -> Record:
        try:
            return self._controller.ask(MessageType(msg_type), record, version=release)
        except Refused as refusal:
            raise TurnedDown(refusal.number, refusal.message) from refusal
