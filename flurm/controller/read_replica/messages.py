"""The messages of the read replica and its feeder."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec

from flurm.bridge.info.nodes import NodeLoad
from flurm.controller.published import PublishedState
from flurm.core.records.cluster import Cluster
from flurm.raft.records import Entry

SUPERVISOR = "flurm_read_sup"
FEEDER = "flurm_replica_feeder"
REPLICA = "flurm_read_replica"


class Batch(NamedTuple):
    """Consecutive applied entries. `is_deferred` says that the state manager made no accounting events for them."""

    entries: Sequence[Entry]
    is_deferred: bool


class Applied(NamedTuple):
    """The state manager's report of a batch, with the states before and after it."""

    before: Cluster
    after: Cluster
    batch: Batch


class StateReplaced(msgspec.Struct, frozen=True):
    """The state manager's report that its state no longer follows from the entries that it has reported."""


class AwaitHistory(msgspec.Struct, frozen=True):
    """A call that the feeder answers once the replica has derived the events of all reported entries, or is gone."""


class ReadBlob(msgspec.Struct, frozen=True):
    """The replica's call for a job script or environment. The reply is its content, or None."""

    digest: str


class Started(msgspec.Struct, frozen=True):
    """The result of starting the replica and serializing the state `base` for it: a snapshot, or an error."""

    base: PublishedState
    snapshot: bytes = b""
    error: str = ""


class _Confidential(msgspec.Struct, frozen=True):
    """A message whose content stays out of crash reports, because it may include job scripts and passwords."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}(...)"


class Load(_Confidential, frozen=True):
    """A call that gives the replica its first state."""

    snapshot: bytes


class Follow(_Confidential, frozen=True):
    """A call with the next entries and the changed values. The reply lists a `Derived` for each deferred batch."""

    batches: list[Batch]
    values: dict[str, Any]
    """New values of `view.FORWARDED`."""
    loads: dict[str, NodeLoad | None]


class Derived(NamedTuple):
    """The accounting events of a batch, and the errors that kept some from having any."""

    rows: list[tuple[int, int, int, bytes]]
    """Each command's log index and time, and the number and encoding of its events."""
    failures: list[str]


class Read(_Confidential, frozen=True):
    """A call for `function(view, *args)`. The reply is an `Answer`, or None if the function did not run."""

    function: Callable[..., Any]
    args: tuple[Any, ...]


class Answer(NamedTuple):
    """The result of a Read. If the function raised or the replica was lost, `has_failed` is set instead."""

    value: Any = None
    has_failed: bool = False
    cpu_s: float = 0.0
