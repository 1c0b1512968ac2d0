"""FLURM extensions with which flurmd and the controller exchange facts about one run of a job.

Each message is a REQUEST_FORWARD_DATA to `RUN_ADDRESS` with JSON as its data. Only root and SlurmUser may send one.
"""

from typing import Annotated

import msgspec

from protocol.messages.launch import ForwardData

RUN_ADDRESS = "/dev/null/flurm-run"

_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]


class RunMessage(msgspec.Struct, frozen=True, tag=True):
    """A message about the run of a job that has the restart count `run`. Its class name is part of the format."""

    job_id: _Count
    run: _Count

    def to_wire(self) -> ForwardData:
        """Encode the message as the body of a REQUEST_FORWARD_DATA."""
        data = msgspec.json.encode(self)
        return ForwardData(RUN_ADDRESS, len(data), data)


class TimeLeftQuery(RunMessage, frozen=True):
    """A node's question whether a run has really exceeded its time limit. The reply is `TimeLeft`."""


class TimeLeft(RunMessage, frozen=True):
    """The time for which the controller lets a run continue, or None for no limit."""

    left_s: _Count | None


class RunTimedOut(RunMessage, frozen=True):
    """A node's report that it ended a step at the job's time limit."""


class OutputOpened(RunMessage, frozen=True):
    """A node's report of the sizes that the output files had when a batch script started."""

    stdout_bytes: _Count
    stderr_bytes: _Count


_decoder = msgspec.json.Decoder(TimeLeftQuery | TimeLeft | RunTimedOut | OutputOpened)


def decode_run_message(record: object) -> RunMessage | None:
    """Return the run message in the body of an RPC, or None if it holds no valid one."""
    try:
        return _decoder.decode(record.data) if isinstance(record, ForwardData) else None
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None
