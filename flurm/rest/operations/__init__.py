"""The REST operations, and the routing and execution of requests.

Start with `AREAS`, which lists the operations by the first segment of their path. Each module in this package ends with
a table of its operations.

The import rules of `flurm.rest` apply here too.
"""

import re
from typing import Any

from flurm.net.persistent import PersistentRpcError
from flurm.net.rpc import UnreachableError
from flurm.rest import versions
from flurm.rest.calls import ApiCall, Operation, Result
from flurm.rest.codecs import read_csv
from flurm.rest.operations import accounting_queries, accounting_updates, cluster, hostlists, jobs
from flurm.rest.request_context import ApiError, Diagnostic
from protocol.errno import Errno
from protocol.errors import EncodeError
from protocol.hostlist import HostlistError

__all__ = ["AREAS", "execute", "resolve_route"]

AREAS: dict[str, tuple[Operation, ...]] = {
    "slurm": (*jobs.OPERATIONS, *cluster.OPERATIONS),
    "slurmdb": (*accounting_queries.OPERATIONS, *accounting_updates.OPERATIONS),
    "util": hostlists.OPERATIONS,
}
_MAY_BE_EMPTY = ("flags", "partition")
"""DELETE query parameters for which an empty value is meaningful: no flags, or associations without a partition."""


def resolve_route(method: str, path: str) -> tuple[str, int, Operation, str]:
    """Return (first path segment, API version, operation, path parameter) for a REST request.

    The first segment is slurm, slurmdb or util. Raises ApiError if no operation matches.
    """
    area, version_name, rest = [*re.sub("/+", "/", path).strip("/").split("/", 2), "", ""][:3]
    if (version := versions.BY_NAME.get(version_name)) is None:
        raise ApiError(
            f"unknown API path or version; supported versions are {', '.join(versions.BY_NAME)}",
            Errno.ESLURM_REST_UNKNOWN_URL,
        )
    matches = [
        operation
        for operation in AREAS.get(area, ())
        if operation.since <= version and _matches_path(operation.path, rest)
    ]
    for operation in matches:
        if operation.method == method:
            return area, version, operation, rest.partition("/")[2].partition("/")[0] if "{" in operation.path else ""
    if matches:
        methods = " and ".join(sorted({operation.method for operation in matches}))
        raise ApiError(f"method not allowed; this path supports {methods}", Errno.ESLURM_REST_UNKNOWN_URL_METHOD)
    raise ApiError(
        f"API version {version_name} has no such path; see /openapi/v3 for the available paths",
        Errno.ESLURM_REST_UNKNOWN_URL,
    )


def _matches_path(pattern: str, path: str) -> bool:
    """Return whether a URL path fits a template in which `{name}` matches any non-empty segment."""
    expected, actual = pattern.strip("/").split("/"), path.split("/")
    return len(expected) == len(actual) and all(
        a == b or (b and a[0] == "{") for a, b in zip(expected, actual, strict=True)
    )


def execute(operation: Operation, call: ApiCall, query: dict[str, Any], body: Any = None) -> Result | None:
    """Parse a request, run its handler and return the response records.

    On failure, add the error to the call's context and return None.
    """
    try:
        _parse_request(operation, call, query, body)
        return operation.handler(call) or {}
    except ApiError as api_error:
        diagnostic = api_error.diagnostic
    except PersistentRpcError as rpc_error:
        diagnostic = Diagnostic(str(rpc_error).strip(), rpc_error.code, operation.route)
    except UnreachableError as error:
        diagnostic = Diagnostic(f"accounting storage is not responding: {error}", Errno.ESLURM_DB_CONNECTION)
    except EncodeError as error:
        diagnostic = Diagnostic(f"{error.field.replace('_', ' ')} is out of range", Errno.ESLURM_DATA_CONV_FAILED)
    except HostlistError as error:
        diagnostic = Diagnostic(str(error), Errno.ESLURM_INVALID_NODE_NAME)
    call.context.errors.append(diagnostic)
    return None


def _parse_request(operation: Operation, call: ApiCall, query: dict[str, Any], body: Any) -> None:
    """Parse the query and body into `call.query` and `call.body`. Raises ApiError if they are invalid."""
    if "\0" in call.name:
        raise ApiError("expected a name without NUL characters")
    if operation.body is None and body is not None:
        query = _merge_body_into_query(query, body)
    call.query = operation.query.read(query, call.context)
    if operation.body is not None:
        if not isinstance(body, dict):
            raise ApiError("expected a JSON object as the request's body")
        call.body = operation.body.read(body, call.context)
    if operation.method == "DELETE":
        _check_delete_filters(query, call)


def _merge_body_into_query(query: dict[str, Any], body: Any) -> dict[str, Any]:
    """Add the body's keys to the query parameters, for an operation that has no body of its own."""
    if not isinstance(body, dict):
        raise ApiError("expected an empty request body, or a JSON object of query parameters")
    if duplicates := sorted(query.keys() & body.keys()):
        raise ApiError(f"expected {duplicates[0][:64]!r} in the query or in the body, not in both")
    return query | {key: str(value).lower() if isinstance(value, bool) else value for key, value in body.items()}


def _check_delete_filters(query: dict[str, Any], call: ApiCall) -> None:
    """Reject a DELETE with a misspelled or empty filter, which would match more records than intended."""
    if call.context.warnings:
        raise ApiError(f"request rejected: {call.context.warnings.pop(0).description}")
    for key, value in query.items():
        if value is True or (key not in _MAY_BE_EMPTY and (value is None or not read_csv(value))):
            raise ApiError(f"request rejected: {key} is empty", source=key)
