"""Output for `--json[=VERSION]` and `--yaml[=VERSION]`, in the format of the REST API (`flurm.rest`).

Commands import this module only when one of these options is given.
"""

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.job_stream import checked
from flurm.client.sinfo.groups import NodeGroup
from flurm.net.persistent import PersistentRpcError
from flurm.net.rpc import lazy_job_listings
from flurm.rest import operations, responses, versions
from flurm.rest.calls import ApiCall, Operation, Result
from flurm.rest.operations.accounting_queries import ENTITY_TYPES
from flurm.rest.record_codec import Row
from flurm.rest.tables.sinfo import SINFO
from flurm.slurm.sanitize import sanitize_record
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages.job_info import JobInfo
from protocol.schema import Record

VERSIONS = tuple(versions.BY_NAME)
_NOT_FOUND_ERRORS = (
    Errno.ESLURM_INVALID_JOB_ID,
    Errno.ESLURM_INVALID_NODE_NAME,
    Errno.ESLURM_INVALID_PARTITION_NAME,
    Errno.ESLURM_RESERVATION_INVALID,
)


class StructuredPrinter:
    """A printer of JSON or YAML in the data_parser version that a command's options select.

    The constructor raises CommandError for an unknown version, or with status 0 after listing the versions.
    """

    def __init__(self, program: str, options: Mapping[str, str | None], controller: ControllerClient) -> None:
        """Select the output format and data_parser version from the `--json` or `--yaml` option.

        Raises CommandError for an unknown version, or with status 0 after printing the versions for `list`.
        """
        self._program, self._is_yaml, self._controller = program, "yaml" in options, controller
        version_name = (options.get("yaml") or options.get("json") or "latest").removeprefix("data_parser/")
        if version_name == "list":
            print("\n".join(VERSIONS))
            raise CommandError("", 0)
        if (version := versions.NEWEST if version_name == "latest" else versions.BY_NAME.get(version_name)) is None:
            raise CommandError(
                f"{program}: error: unknown data_parser version {version_name}; valid versions are "
                f"{', '.join(VERSIONS)}, latest"
            )
        self._call = ApiCall(version, controller.config, self._request, controller.signer)
        self._call.check_server = controller.check_server
        self.release = versions.slurm_release(version)
        """The protocol version whose records have all fields of that version."""

    def print_resource(self, path: str, query: Mapping[str, Any] | None = None, name: str | None = None) -> int:
        """Print the result of the REST API's GET /slurm/VERSION/`path` and return the exit status.

        `name` identifies a single job, node or other object. An unknown name produces an empty list, not an error.
        """
        operation = self._find_operation(path)
        self._call.name = name or ""
        result = operations.execute(operation, self._call, dict(query or {}))
        errors = self._call.context.errors
        errors[:] = [error for error in errors if error.number not in _NOT_FOUND_ERRORS]
        return self.print_document(operation.response, result)

    def print_jobs(self, query: Mapping[str, Any], select: Callable[[Iterable[JobInfo]], Iterable[JobInfo]]) -> int:
        """Print the controller's jobs, filtered by `select`, and return the exit status."""
        operation = self._find_operation("jobs/")
        with lazy_job_listings():
            result = operations.execute(operation, self._call, dict(query))
        if result is not None:
            result["jobs"] = select(map(_prepare_job, checked(result["jobs"])))
        return self.print_document(operation.response, result)

    def print_node_groups(self, groups: Iterable[NodeGroup]) -> int:
        """Print the lines of sinfo, and return the exit status."""
        for group in (groups := list(groups)):
            for record in (group.partition, *group.nodes):
                sanitize_record(record)
        return self.print_document(SINFO, {"sinfo": groups})

    def print_accounting_records(self, query_type: int, records: list[Any]) -> int:
        """Print the records returned by an accounting query and return the exit status."""
        resource = next(candidate for candidate in ENTITY_TYPES if candidate.msg_type == query_type)
        return self.print_document(resource.rows, {resource.key: records})

    def print_accounting_stats(self, stats: Record) -> int:
        """Print the accounting daemon's statistics and return the exit status."""
        return self.print_document(self._find_operation("diag/", "slurmdb").response, {"statistics": stats})

    def print_document(self, rows: Iterable[Row], result: Result | None) -> int:
        """Print `result` with the schema in `rows` and return the exit status."""
        meta = responses.ResponseMeta(self._call, "", "", os.getuid(), os.getgid(), sys.argv)
        document = responses.response_entries(rows, result, meta)
        stream = responses.stream_json if os.environ.get("SLURM_JSON") == "compact" else responses.stream_indented_json
        try:
            sys.stdout.writelines(map(bytes.decode, (responses.stream_yaml if self._is_yaml else stream)(document)))
        finally:
            self._call.close()
        return int(bool(self._call.context.errors))

    def _find_operation(self, path: str, area: str = "slurm") -> Operation:
        """Return the REST API operation for GET `path` in `area`, such as "slurm" or "slurmdb".

        Raises CommandError if the selected data_parser version is too old for it.
        """
        operation = next(candidate for candidate in operations.AREAS[area] if candidate.route == f"GET {path}")
        if operation.since > self._call.context.version:
            raise CommandError(
                f"{self._program}: error: this output requires data_parser version "
                f"{versions.format_version(operation.since)} or newer"
            )
        return operation

    def _request(self, msg_type: int, record: Record | None, release: int) -> Record:
        """Send a controller RPC in protocol version `release` on behalf of a REST API operation.

        An RpcError is raised as PersistentRpcError.
        """
        try:
            return self._controller.request(MessageType(msg_type), record, version=release)
        except RpcError as error:
            raise PersistentRpcError(error.number, error.message) from error


def _prepare_job(job: JobInfo) -> JobInfo:
    """Give a job of any release the `job_id` that filters read, and strings that are valid Unicode."""
    job.job_id = job.job_id or job.step_id.job_id
    sanitize_record(job)
    return job
