"""Every operation that is served, by the first part of its path, and how a call of one is carried out."""

from __future__ import annotations

import re
from typing import Any

from flurm.net.persistent import TurnedDown
from flurm.net.rpc import Unreachable
from flurm.rest import versions
from flurm.rest.calls import Call, Operation, Result
from flurm.rest.kinds import texts_of
from flurm.rest.operations import account_changes, accounts, cluster, hosts, jobs
from flurm.rest.scene import Failure, Remark
from protocol.errno import Errno
from protocol.errors import EncodeError
from protocol.hostlist import HostlistError

__all__ = ["AREAS", "carry_out", "find"]

AREAS: dict[str, tuple[Operation, ...]] = {
    "slurm": (*jobs.OPERATIONS, *cluster.OPERATIONS),
    "slurmdb": (*accounts.OPERATIONS, *account_changes.OPERATIONS),
    "util": hosts.OPERATIONS,
}
_MAY_BE_EMPTY = ("flags", "partition")
"""In the query of a DELETE: no flags, and the associations that are for no partition."""


def find(method: str, path: str) -> tuple[str, int, Operation, str]:
    """The area, the version and the operation of a request, and what its path names. Raises Failure."""
    area, version_name, rest = [*re.sub("/+", "/", path).strip("/").split("/", 2), "", ""][:3]
    if (version := versions.BY_NAME.get(version_name)) is None:
        raise Failure(
            f"unknown API path or version; supported versions are {', '.join(versions.BY_NAME)}",
            Errno.ESLURM_REST_UNKNOWN_URL,
        )
    fitting = [each for each in AREAS.get(area, ()) if each.since <= version and _fits(each.path, rest)]
    for each in fitting:
        if each.method == method:
            return area, version, each, rest.partition("/")[2].partition("/")[0] if "{" in each.path else ""
    if fitting:
        methods = " and ".join(sorted({each.method for each in fitting}))
        raise Failure(f"method not allowed; this path supports {methods}", Errno.ESLURM_REST_UNKNOWN_URL_METHOD)
    raise Failure(
        f"API version {version_name} has no such path; see /openapi/v3 for the available paths",
        Errno.ESLURM_REST_UNKNOWN_URL,
    )


def _fits(pattern: str, path: str) -> bool:
    wanted, given = pattern.strip("/").split("/"), path.split("/")
    return len(wanted) == len(given) and all(a == b or (b and a[0] == "{") for a, b in zip(wanted, given, strict=True))


def carry_out(operation: Operation, call: Call, query: dict[str, Any], body: Any = None) -> Result | None:
    """The records of the answer; None where the call has failed, and its scene says why."""
    try:
        _read(operation, call, query, body)
        return operation.function(call) or {}
    except Failure as failure:
        remark = failure.remark
    except TurnedDown as refusal:
        remark = Remark(str(refusal).strip(), refusal.number, operation.route)
    except Unreachable as error:
        remark = Remark(f"accounting storage is not responding: {error}", Errno.ESLURM_DB_CONNECTION)
    except EncodeError as error:
        remark = Remark(f"{error.field.replace('_', ' ')} is out of range", Errno.ESLURM_DATA_CONV_FAILED)
    except HostlistError as error:
        remark = Remark(str(error), Errno.ESLURM_INVALID_NODE_NAME)
    call.scene.errors.append(remark)
    return None


def _read(operation: Operation, call: Call, query: dict[str, Any], body: Any) -> None:
    if "\0" in call.name:
        raise Failure("expected a name without NUL characters")
    if operation.body is None and body is not None:
        query = _with_body(query, body)
    call.query = operation.query.read(query, call.scene)
    if operation.body is not None:
        if not isinstance(body, dict):
            raise Failure("expected a JSON object as the request's body")
        call.body = operation.body.read(body, call.scene)
    if operation.method == "DELETE":
        _check_nothing_is_dropped(query, call)


def _with_body(query: dict[str, Any], body: Any) -> dict[str, Any]:
    """Where an operation has no body of its own, the keys of its query may come as one."""
    if not isinstance(body, dict):
        raise Failure("expected an empty request body, or a JSON object of query parameters")
    if twice := sorted(query.keys() & body.keys()):
        raise Failure(f"expected {twice[0][:64]!r} in the query or in the body, not in both")
    return query | {key: str(each).lower() if isinstance(each, bool) else each for key, each in body.items()}


def _check_nothing_is_dropped(query: dict[str, Any], call: Call) -> None:
    """A filter that is misspelt or empty would let more pass."""
    if call.scene.warnings:
        raise Failure(f"request rejected: {call.scene.warnings.pop(0).description}")
    for key, given in query.items():
        if given is True or (key not in _MAY_BE_EMPTY and (given is None or not texts_of(given))):
            raise Failure(f"request rejected: {key} is empty", source=key)
