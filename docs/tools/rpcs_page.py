"""Generator of the RPC reference, from the controller's request table."""

import errno

from docs.tools.formatting import page
from flurm.bridge.authorization import describe_permission
from flurm.bridge.extensions import PERMISSIONS
from flurm.bridge.requests import TABLE, RejectingHandler, RpcSpec
from flurm.config.reference.markdown import render_table
from flurm.node.daemon.requests import EXTENSION_ACCESS
from protocol import admin_requests
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.extensions import TO_CONTROLLER, TO_NODE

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
a slash. The leader answers those for the controller, and rejects any other address with `EINVAL` and a malformed
request with `EBADMSG`."""
_ADMIN_REQUESTS = """\
## Administrative requests

Administrative commands send these requests to the control socket, which only root and the controller's user can open.
Each is a POST to `/control/request/NAME` with its fields as JSON. They may change between releases."""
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
    sections = [_INTRODUCTION, table, _EXTENSIONS, _extensions_table(), _FLAGS, _ADMIN_REQUESTS, _admin_table()]
    return page("flurm/bridge/requests.py", sections)


def _extensions_table() -> str:
    rows = [
        (address, row, "controller", describe_permission(PERMISSIONS[row.callers]))
        for address, row in TO_CONTROLLER.items()
    ]
    rows += [(address, row, "flurmd", EXTENSION_ACCESS[row.callers].value) for address, row in TO_NODE.items()]
    return render_table(
        ("Address", "Sent to", "Allowed callers", "From laptops", "Purpose"),
        (
            (f"`{address}`", receiver, callers, "yes" if row.is_relayed else "no", row.purpose)
            for address, row, receiver, callers in rows
        ),
    )


def _admin_table() -> str:
    rows = (
        (f"`{name}`", ", ".join(f"`{field}`" for field in kind.__struct_fields__), str(kind.__doc__).rstrip("."))
        for name, kind in admin_requests.TABLE.items()
    )
    return render_table(("Name", "Fields", "Purpose"), rows)


def _status(request: RpcSpec) -> str:
    if not isinstance(request.handler, RejectingHandler):
        return "supported"
    code, reason = request.handler.code, request.handler.reason
    return f"rejected with `{code.name if isinstance(code, Errno) else errno.errorcode[code]}`: {reason}"
