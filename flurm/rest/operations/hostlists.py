"""The /util operations, which compress and expand host lists."""

from flurm.rest.calls import ApiCall, Operation, Result, with_defaults
from flurm.rest.codecs import TEXT, TEXTS
from flurm.rest.record_codec import RecordCodec, Row
from flurm.rest.request_context import ApiError
from protocol import hostlist

_HOSTNAMES, _HOSTLIST = Row("hostnames", TEXTS), Row("hostlist", TEXT)


def _compress(call: ApiCall) -> Result:
    """Compress the host names in the request body into a host list expression."""
    if call.body.hostnames is None:
        raise ApiError("the 'hostnames' field is required", source="hostnames")
    return {"hostlist": hostlist.fold(hostlist.expand_untrusted(",".join(call.body.hostnames)))}


def _expand(call: ApiCall) -> Result:
    """Expand the host list expression in the request body into host names."""
    if call.body.hostlist is None:
        raise ApiError("the 'hostlist' field is required", source="hostlist")
    return {"hostnames": hostlist.expand_untrusted(call.body.hostlist)}


OPERATIONS = (
    Operation("POST hostlist", "post_hostlist", "Compress host names into a hostlist such as n[1-2]", _compress,
        (_HOSTLIST,), body=RecordCodec("hostnames", _HOSTNAMES, factory=with_defaults(hostnames=None)), since=44),
    Operation("POST hostnames", "post_hostnames", "Expand a hostlist such as n[1-2] into host names", _expand,
        (_HOSTNAMES,), body=RecordCodec("hostlist", _HOSTLIST, factory=with_defaults(hostlist=None)), since=44),
)  # fmt: skip
