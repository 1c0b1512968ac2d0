"""The function with which commands send the requests of `protocol.extensions` to the controller."""

import errno
from collections.abc import Callable

from flurm.client.errors import CommandError, RpcError
from protocol import extensions
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.request import Request
from protocol.schema import Record

SendRequest = Callable[[MessageType, Record], object]
"""A function such as `ControllerClient.request`, which returns the body of the response or raises for an error."""


def ask[Reply](send: SendRequest, request: Request[Reply]) -> Reply:
    """Send a request and return its reply. Raises RpcError, or CommandError if the controller does not know it."""
    try:
        return extensions.decode_reply(
            request, send(MessageType.REQUEST_FORWARD_DATA, extensions.encode_request(request))
        )
    except DecodeError as error:
        raise RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR) from error
    except RpcError as error:
        if error.message or error.number not in (Errno.ESLURM_NOT_SUPPORTED, errno.EINVAL):
            raise
        raise CommandError(
            "the controller does not know this request; it is Slurm, or an older release of FLURM that must be "
            "upgraded first"
        ) from error
