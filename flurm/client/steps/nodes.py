"""Requests to node daemons: where they are, which release they speak, and many of them at a time."""

from __future__ import annotations

import contextlib
import copy
import time
from collections.abc import Sequence
from functools import cached_property

from flurm.client.connection import VERSION, Controller
from flurm.client.errors import Refused
from flurm.client.nodes import address_of, load_nodes, told_of
from flurm.net import rpc
from flurm.threads import pool
from protocol import versions
from protocol.constants import MessageType
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.schema import Record
from protocol.versions import Version

__all__ = ["Nodes"]

AT_ONCE = 32
FEW = 16
"""The controller is asked about so many one by one; for more it lists all nodes."""
NEWEST = Version.V24_11
"""The newest release whose node daemons these commands were tried with; the next three speak it too."""
_FAIL_A_JOB = (MessageType.REQUEST_LAUNCH_TASKS, MessageType.REQUEST_FILE_BCAST)
"""Where these do not get through. So they wait MessageTimeout for a daemon that is being started again."""


class Nodes:
    """Some nodes of a cluster."""

    def __init__(self, controller: Controller, names: Sequence[str]) -> None:
        self.names = list(names)
        self._controller = controller

    @cached_property
    def version(self) -> int:
        """The oldest release among them: a slurmd speaks no newer one, and but few older ones."""
        with contextlib.suppress(Refused):
            names = set(self.names)
            nodes = (
                (told_of(self._controller, name) for name in names)
                if len(names) <= FEW
                else load_nodes(self._controller)
            )
            told = {node.version or "" for node in nodes if node.name in names}
            spoken = (each for each in Version if any(text.startswith(versions.name(each)) for text in told))
            return min(min(spoken, default=VERSION), NEWEST)
        return VERSION

    @cached_property
    def first_host(self) -> str:
        """The short host name of the first, which is what `%N` means in the name of a file."""
        with contextlib.suppress(Refused):
            return (told_of(self._controller, self.names[0]).node_hostname or self.names[0]).partition(".")[0]
        return self.names[0]

    def among(self, names: Sequence[str]) -> Nodes:
        """Some of them, spoken to in the same release."""
        some = copy.copy(self)
        some.names, some.version = list(names), self.version
        return some

    def ask(self, name: str, msg_type: int, record: Record, timeout_s: float = 0) -> Record | Refused:
        """A node's answer, or why there is none; one that is too busy is asked again."""
        controller = self._controller
        listens_by_s = time.monotonic() + controller.timeout_s
        until_s = time.monotonic() + (timeout_s := timeout_s or controller.timeout_s)
        while True:
            try:
                address = address_of(controller, name, for_files=msg_type == MessageType.REQUEST_FILE_BCAST)
                body = rpc.call(
                    address, msg_type, record, version=self.version, signer=controller.signer,
                    timeout_s=timeout_s, connect_s=controller.timeout_s, check=controller.check_server,
                ).body  # fmt: skip
            except (rpc.Unreachable, ProtocolError, Refused) as error:
                may_come = isinstance(error, rpc.NobodyListens) and time.monotonic() < listens_by_s
                if not (may_come and msg_type in _FAIL_A_JOB):
                    return Refused(Errno.SLURM_COMMUNICATIONS_CONNECTION_ERROR)
                time.sleep(0.1)
                continue
            number = Errno.SLURM_UNEXPECTED_MSG_ERROR if body is None else getattr(body, "return_code", 0)
            if number != Errno.ESLURMD_TOO_MANY_RPCS or time.monotonic() > until_s:
                return Refused(number, getattr(body, "err_msg", None)) if number or body is None else body
            time.sleep(0.05)

    def ask_all(self, msg_type: int, record: Record, timeout_s: float = 0) -> dict[str, Record | Refused]:
        """The same of each node."""
        with pool("sends RPCs to nodes", AT_ONCE) as asking:
            answers = asking.map(lambda name: self.ask(name, msg_type, record, timeout_s), self.names)
            return dict(zip(self.names, answers, strict=True))
