"""The client's side of the requests that manage notification destinations."""

from __future__ import annotations

import errno

import msgspec

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.messages import BatchScript, ForwardData
from protocol.notifications import NOTIFY_ADDRESS, Listing, ListRequest, NotifyRequest


def send_request(controller: ControllerClient, request: NotifyRequest) -> object:
    """Send a request and return the response. Raises RpcError or CommandError."""
    data = msgspec.json.encode(request)
    try:
        return controller.request(MessageType.REQUEST_FORWARD_DATA, ForwardData(NOTIFY_ADDRESS, len(data), data))
    except RpcError as error:
        if error.message or error.number not in (Errno.ESLURM_NOT_SUPPORTED, errno.EINVAL):
            raise
        raise CommandError(
            "the controller does not support notifications; it is Slurm or an older release of FLURM"
        ) from error


def fetch_destinations(controller: ControllerClient, owner: int | None = None) -> Listing:
    """Return the destinations of the caller or of `owner`. Raises RpcError or CommandError."""
    if not isinstance(response := send_request(controller, ListRequest(owner)), BatchScript):
        raise RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)
    return msgspec.json.decode(response.data or "", type=Listing)
