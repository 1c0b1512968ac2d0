"""The connection to a node for requests that work on a user's files."""

import errno
import time
from functools import partial

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.nodes import describe_unreachable
from flurm.client.read_ahead import ReadAhead
from flurm.client.steps.node_client import NodeClient
from flurm.util.terminal_text import sanitize_text
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import DecodeError
from protocol.extensions import SLOW_TIMEOUT_S, decode_reply, encode_request
from protocol.messages import ForwardData
from protocol.request import Request
from protocol.schema import Record

RETRY_S, RETRY_DELAY_S = 60.0, 0.2
"""How long a request is repeated while the gateways, or a node that has answered before, are busy or restarting."""
_NODE_ERRORS: dict[int, str] = {
    Errno.ESLURM_USER_ID_MISSING: "the job belongs to another user",
    errno.ENOTDIR: "it runs Slurm's slurmd, which cannot copy files",
    errno.EROFS: "under a slurm.conf, files can be copied only to a job with --sync",
}


class NodeOffError(CommandError):
    """A node does not answer."""


class NoDirectoryError(CommandError):
    """A node does not have the job's directory."""


class NodeFiles:
    """The connection to a node for requests that work on a user's files."""

    def __init__(self, controller: ControllerClient, node: str, ahead: ReadAhead | None = None) -> None:
        """Prepare to send requests to the node with this name, unless `ahead` has their replies."""
        self.node, self._controller, self._ahead = node, controller, ahead
        self._client = NodeClient(controller, [node], timeout_s=SLOW_TIMEOUT_S / 6)
        self._has_answered = False

    def ask[Reply](self, request: Request[Reply], retry_s: float = RETRY_S) -> Reply:
        """Send a request that may be repeated, and return the reply. Raises CommandError."""
        record, deadline_s = encode_request(request), time.monotonic() + retry_s
        response: Record | RpcError | None = self._ahead.answer(self.node, record) if self._ahead else None
        is_known = response is not None
        while not is_known:
            response = self._client.request(self.node, MessageType.REQUEST_FORWARD_DATA, record, SLOW_TIMEOUT_S)
            if not (isinstance(response, RpcError) and self._may_recover(response) and time.monotonic() < deadline_s):
                break
            time.sleep(RETRY_DELAY_S)
        if not isinstance(response, ForwardData):
            raise self._explain(
                response if isinstance(response, RpcError) else RpcError(Errno.SLURM_UNEXPECTED_MSG_ERROR)
            )
        self._has_answered = True
        try:
            return decode_reply(request, response)
        except DecodeError as error:
            raise CommandError(f"node {self.node} sent invalid data: {sanitize_text(error.reason)}") from None

    def _may_recover(self, error: RpcError) -> bool:
        if error.number == Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR:
            return self._has_answered or bool(error.message)
        return error.number in (Errno.ESLURMD_TOO_MANY_RPCS, errno.EAGAIN)

    def _explain(self, error: RpcError) -> CommandError:
        if error.message:  # No gateway has reached the node.
            return CommandError(sanitize_text(error.message))
        if error.number == Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR:
            describe = partial(describe_unreachable, self._controller, self.node)
            return NodeOffError(self._ahead.remember(("state", self.node), describe) if self._ahead else describe())
        if error.number in (Errno.ESLURM_INVALID_JOB_ID, errno.ENOENT):
            return NoDirectoryError(f"node {self.node} no longer has the job's directory")
        return CommandError(f"node {self.node}: {_NODE_ERRORS.get(error.number, error)}")
