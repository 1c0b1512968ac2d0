"""The addresses of FLURM's own requests, which travel as REQUEST_FORWARD_DATA.

An address is below /dev/null, so it cannot be a socket. If the request has arguments in its address, they follow a
further slash. The tables of the controller and of flurmd are keyed by the address without its arguments.
"""

import re
from typing import Generic, TypeVar, get_args

Reply = TypeVar("Reply")
_NAME = re.compile(r"/dev/null/flurm-[a-z]+/?")


def extension_name(address: str | None) -> str | None:
    """Return an address up to its arguments, including their slash, or None if it is not one of FLURM's."""
    match = _NAME.match(address or "")
    return match[0] if match and (match[0] == address or match[0].endswith("/")) else None


class Request(Generic[Reply]):
    """The base class of FLURM's own requests. Its type argument is the type of the reply."""

    __slots__ = ()


def reply_type(request: type[Request[Reply]]) -> type[Reply]:
    """Return the type of the reply that a class of requests declares."""
    declared: type[Reply] = next(get_args(base)[0] for base in vars(request)["__orig_bases__"] if get_args(base))
    return declared
