"""docs/rpcs.md, from the table of requests: `python -m flurm.bridge.rpcs_page > docs/rpcs.md`."""

from __future__ import annotations

import errno

from flurm.bridge.requests import TABLE, Refused, Request
from flurm.bridge.rights import in_words
from protocol.constants import MessageType
from protocol.errno import Errno

__all__ = ["page"]


def page() -> str:
    """The page; requests in the order of their numbers."""
    rows = "".join(
        f"| {number} | {MessageType(number).name} | {in_words(request.right)} | {request.by} | {_state(request)} |\n"
        for number, request in sorted(TABLE.items())
    )
    return (
        "# Requests to the controller\n\n"
        "Every request that slurmctld of 22.05 to 26.05 serves, and what FLURM makes of it. Written by\n"
        "`python -m flurm.bridge.rpcs_page`. A number that is not here gets EINVAL. REQUEST_FORWARD_DATA is FLURM's\n"
        "own: it ends a login of its sender's to the web page. So is the show flag 0x8000 of REQUEST_JOB_INFO_SINGLE:\n"
        "who may see an array also gets a record with the id 0 for its tasks that were cancelled without one.\n\n"
        "Operators are root and SlurmUser (`flurm/bridge/rights.py`). Any of several controllers may be asked:\n"
        "what it doesn't answer itself, it passes on to the one in charge.\n\n"
        f"| number | request | who may | who answers | state |\n|---|---|---|---|---|\n{rows}"
    )


def _state(request: Request) -> str:
    if not isinstance(request.function, Refused):
        return "served"
    code, reason = request.function.code, request.function.reason
    return f"refused: {code.name if isinstance(code, Errno) else errno.errorcode[code]}, {reason}"


if __name__ == "__main__":
    print(page(), end="")
