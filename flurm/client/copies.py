"""A command's access to the copies that nodes hold (`flurm.util.tree_copy`), also from outside the cluster."""

from __future__ import annotations

import errno

from flurm.client.connection import ControllerClient
from flurm.client.cp.node_files import RETRY_S, NodeFiles, NodeOffError
from flurm.client.errors import CommandError
from flurm.util.tree_copy.calls import CopyError, Exchange
from protocol.extensions import StoredCopy


def exchange_with(controller: ControllerClient, node: str, name: str, retry_s: float = RETRY_S) -> Exchange:
    """Return the way to the copy of this name on a node. A node that does not answer raises EHOSTUNREACH."""
    files = NodeFiles(controller, node)

    def exchange(request: bytes) -> bytes:
        try:
            return files.ask(StoredCopy(name, request), retry_s)
        except CommandError as error:
            raise CopyError(errno.EHOSTUNREACH if isinstance(error, NodeOffError) else errno.EIO, str(error)) from None

    return exchange
