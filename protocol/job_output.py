"""FLURM's own question to a node: a piece of what a batch job has written there.

It travels as REQUEST_FORWARD_DATA to an address that no socket can have, so that Slurm's slurmd answers with an error.
flurmd answers with the same message: the file's path as its address, and the piece, which is empty at the file's end.
That reply is never signed, because it has a request's type and the user chooses its content.
The stream `usage` is what the node has noted of the job's use of CPUs and memory, all in one piece.
"""

from __future__ import annotations

import re
from typing import NamedTuple

__all__ = ["OutputPiece"]

_BEFORE = "/dev/null/flurm-output"
_ADDRESS = re.compile(_BEFORE + r"/([0-9]{1,10})/(stdout|stderr|usage)/([0-9]{1,18})(/third-party)?")


class OutputPiece(NamedTuple):
    """Of which job and stream, from which byte on."""

    job_id: int
    stream: str
    offset: int
    for_third_party: bool = False
    """Whether the data is for someone other than the job's owner. Nodes of earlier releases refuse such a request."""

    @property
    def address(self) -> str:
        """As it is asked for."""
        return f"{_BEFORE}/{self.job_id}/{self.stream}/{self.offset}" + ("/third-party" if self.for_third_party else "")

    @classmethod
    def at(cls, address: str | None) -> OutputPiece | None:
        """What an address asks for; None where it is about something else."""
        found = _ADDRESS.fullmatch(address or "")
        return cls(int(found[1]), found[2], int(found[3]), bool(found[4])) if found else None
