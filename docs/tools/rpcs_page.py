"""Generator of the RPC reference, from the controller's request table."""

import errno

from docs.tools.formatting import page
from flurm.bridge.authorization import describe_permission
from flurm.bridge.requests import TABLE, RejectingHandler, RpcSpec
from flurm.config.reference.markdown import render_table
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

- `REQUEST_FORWARD_DATA`, when sent to a controller, logs the sender out of a web UI session.
- `REQUEST_FORWARD_DATA` also carries a run's time limit and output positions between flurmd and a controller. Only root
    and SlurmUser may send those.
- `REQUEST_FORWARD_DATA` also returns a job's run history to its owner, a coordinator or an operator.
- `REQUEST_JOB_INFO_SINGLE` accepts the additional show flag `0x8000`. With it, the reply for a job array includes a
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
    return page("flurm/bridge/requests.py", [_INTRODUCTION, table, _EXTENSIONS])


def _status(request: RpcSpec) -> str:
    if not isinstance(request.handler, RejectingHandler):
        return "supported"
    code, reason = request.handler.code, request.handler.reason
    return f"rejected with `{code.name if isinstance(code, Errno) else errno.errorcode[code]}`: {reason}"
