"""Requests from this node's daemon to the daemons that hold its copies, and to the controller about them."""

import errno
import threading
import time

from flurm.net import rpc
from flurm.node.daemon.controllers import STANDBY_ERRORS, ControllerClient, return_code
from flurm.node.daemon.settings import PREFERRED_VERSION
from flurm.trees.calls import MAX_MESSAGE_BYTES, CopyError, Exchange
from protocol.auth import FrameSigner
from protocol.constants import MessageType
from protocol.errno import Errno, errno_text
from protocol.errors import ProtocolError
from protocol.extensions import SLOW_TIMEOUT_S, StoredCopy, decode_reply, encode_request
from protocol.job_copies import CopyReport, FindHolders, Holder
from protocol.messages import BatchScript, ForwardData
from protocol.request import Request

CONNECT_TIMEOUT_S, BUSY_DELAY_S = 3.0, 0.05
NO_HOLDER = "no other machine is up"
_slots = threading.BoundedSemaphore(8)
"""The requests in flight for all copies together."""


def ask_holder(address: tuple[str, int], signer: FrameSigner, request: Request[bytes], timeout_s: float) -> bytes:
    """Send a request to a node, and return the data of its reply.

    Raises CopyError, with EHOSTUNREACH if the node does not answer.
    """
    record, deadline_s = encode_request(request), time.monotonic() + timeout_s
    while True:
        try:
            response = rpc.call(
                address, MessageType.REQUEST_FORWARD_DATA, record, version=PREFERRED_VERSION, signer=signer,
                timeout_s=timeout_s, connect_s=CONNECT_TIMEOUT_S, limit=2 * MAX_MESSAGE_BYTES,
            )  # fmt: skip
        except (rpc.UnreachableError, ProtocolError) as error:
            raise CopyError(errno.EHOSTUNREACH, f"it does not answer ({error})") from None
        if isinstance(response.body, ForwardData):
            return response.body.data
        if (code := return_code(response) or errno.EIO) != Errno.ESLURMD_TOO_MANY_RPCS:
            is_old = code in (errno.ENOTDIR, Errno.ESLURM_INVALID_JOB_ID)
            raise CopyError(code, "its daemon is too old to hold copies" if is_old else errno_text(code))
        if time.monotonic() > deadline_s:
            raise CopyError(errno.EHOSTUNREACH, "it is too busy")
        time.sleep(BUSY_DELAY_S)


def exchange_with(address: tuple[str, int], signer: FrameSigner, name: str) -> Exchange:
    """Return the way to the copy of this name on the node at `address`."""

    def exchange(request: bytes) -> bytes:
        with _slots:
            return ask_holder(address, signer, StoredCopy(name, request), SLOW_TIMEOUT_S)

    return exchange


def find_holders(controllers: ControllerClient, request: FindHolders) -> list[Holder] | None:
    """Return the holders for this node, or None if no controller answers. One that makes no copies names none."""
    if (response := _ask_controller(controllers, request)) is None:
        return None
    if isinstance(response.body, BatchScript):
        return decode_reply(request, response.body).nodes
    return [] if return_code(response) == errno.EINVAL else None


def send_report(controllers: ControllerClient, report: CopyReport) -> bool:
    """Send a report, and return whether the controller has recorded it."""
    response = _ask_controller(controllers, report)
    return response is not None and return_code(response) == 0


def _ask_controller(controllers: ControllerClient, request: FindHolders | CopyReport) -> rpc.RpcResponse | None:
    # `call` would count as contact, and so keep a node that the leader has set down from registering again.
    for address in controllers.addresses:
        try:
            response = controllers.call_one(address, MessageType.REQUEST_FORWARD_DATA, encode_request(request))
        except rpc.UnreachableError, ProtocolError:
            continue
        if return_code(response) not in STANDBY_ERRORS:
            controllers.prefer(address)
            return response
    return None
