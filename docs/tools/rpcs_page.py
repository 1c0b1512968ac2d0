"""Generator of the RPC reference, from the controller's request table."""

import errno

from docs.tools.formatting import page
from flurm.bridge import extensions
from flurm.bridge.authorization import describe_permission
from flurm.bridge.requests import TABLE, RejectingHandler, RpcSpec
from flurm.config.reference.markdown import render_table
from flurm.node.daemon import requests as node_requests
from protocol.constants import MessageType
from protocol.errno import Errno

PAGE = "rpcs.md"
_INTRODUCTION = """\
# Controller RPCs

This page lists every remote procedure call (RPC) that `slurmctld` serves in Slurm 22.05 to 26.05, and how a FLURM
controller handles it. The controller answers any other message type with `EINVAL`.

In the table, operators and administrators are the users with that `AdminLevel` in accounting. Root and `SlurmUser` are
always administrators, and administrators have all the rights of operators.

A client may send any RPC to any controller. A controller that cannot answer an RPC itself forwards it to the leader.
An answer from a follower can be slightly out of date.

## Requests"""
_EXTENSIONS = """\
## FLURM extensions

FLURM's own requests travel as `REQUEST_FORWARD_DATA` to the addresses below. Arguments follow an address that ends with
a slash. The leader answers those for the controller, and rejects any other address with `EINVAL`."""
_FLAGS = """\
`REQUEST_JOB_INFO_SINGLE` accepts the additional show flag `0x8000`. With it, the reply for a job array includes a
record with job ID 0, which lists the tasks that were cancelled before they had job records of their own."""


def render() -> str:
    """Return the page, with the requests ordered by message type number."""
    rows = (
        (
            str(number),
            f"`{MessageType(number).name}`",
            describe_permission(request.permission),
            request.served_by,
            _status(request),
        )
        for number, request in sorted(TABLE.items())
    )
    table = render_table(("Number", "Request", "Allowed callers", "Answered by", "Status"), rows)
    return page("flurm/bridge/requests.py", [_INTRODUCTION, table, _EXTENSIONS, _extensions_table(), _FLAGS])


def _extensions_table() -> str:
    rows = [
        (f"`{address}`", "controller", describe_permission(extension.permission), extension.purpose)
        for address, extension in extensions.TABLE.items()
    ]
    rows += [
        (f"`{address}`", "flurmd", extension.route.access.value, extension.purpose)
        for address, extension in node_requests.EXTENSIONS.items()
    ]
    return render_table(("Address", "Sent to", "Allowed callers", "Purpose"), rows)


def _status(request: RpcSpec) -> str:
    if not isinstance(request.handler, RejectingHandler):
        return "supported"
    code, reason = request.handler.code, request.handler.reason
    return f"rejected with `{code.name if isinstance(code, Errno) else errno.errorcode[code]}`: {reason}"
