"""Lists of hosts, folded and unfolded."""

from __future__ import annotations

from flurm.rest.calls import Call, Operation, Result, with_defaults
from flurm.rest.kinds import TEXT, TEXTS
from flurm.rest.scene import Failure
from flurm.rest.shapes import Row, Shape
from protocol import hostlist

__all__ = ["OPERATIONS"]

_NAMES, _LIST = Row("hostnames", TEXTS), Row("hostlist", TEXT)


def _fold(call: Call) -> Result:
    if call.body.hostnames is None:
        raise Failure("the 'hostnames' field is required", source="hostnames")
    return {"hostlist": hostlist.fold(hostlist.expand_untrusted(",".join(call.body.hostnames)))}


def _expand(call: Call) -> Result:
    if call.body.hostlist is None:
        raise Failure("the 'hostlist' field is required", source="hostlist")
    return {"hostnames": hostlist.expand_untrusted(call.body.hostlist)}


OPERATIONS = (
    Operation("POST hostlist", "post_hostlist", "Compress host names into a hostlist such as n[1-2]", _fold,
        (_LIST,), body=Shape("hostnames", _NAMES, make=with_defaults(hostnames=None)), since=44),
    Operation("POST hostnames", "post_hostnames", "Expand a hostlist such as n[1-2] into host names", _expand,
        (_NAMES,), body=Shape("hostlist", _LIST, make=with_defaults(hostlist=None)), since=44),
)  # fmt: skip
