"""A node's requests to the leader about its data sets and disks."""

import errno

from flurm.net import rpc
from flurm.node.daemon.controllers import STANDBY_ERRORS, ControllerClient, return_code
from flurm.trees.calls import CopyError
from protocol.constants import MessageType
from protocol.errno import errno_text
from protocol.errors import ProtocolError
from protocol.extensions import decode_reply, encode_request
from protocol.request import Request


def ask_leader[Reply](controllers: ControllerClient, request: Request[Reply]) -> Reply:
    """Send a request and return the reply. Raises CopyError, with EHOSTUNREACH."""
    problem = "no controller leads"
    # `call` would count as contact, and so keep a node that the leader has set down from registering again.
    for address in controllers.addresses:
        try:
            response = controllers.call_one(address, MessageType.REQUEST_FORWARD_DATA, encode_request(request))
            if not (code := return_code(response)):
                controllers.prefer(address)
                return decode_reply(request, response.body)
        except (rpc.UnreachableError, ProtocolError) as error:
            problem = str(error)
            continue
        if code not in STANDBY_ERRORS:
            problem = errno_text(code)
            break
    raise CopyError(errno.EHOSTUNREACH, f"the node cannot ask the controllers: {problem}")
