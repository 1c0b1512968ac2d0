"""The base class of the requests in `protocol.extensions` and `protocol.admin_requests`."""

from typing import get_args


class Request[Reply]:
    """The base class of FLURM's own requests. Its type argument is the type of the reply."""

    __slots__ = ()


def reply_type[Reply](request: type[Request[Reply]]) -> type[Reply]:
    """Return the type of the reply that a class of requests declares."""
    declared: type[Reply] = next(get_args(base)[0] for base in vars(request)["__orig_bases__"] if get_args(base))
    return declared
