"""Track which jobs and nodes a command changes, so that accounting need not scan the whole state."""

from typing import NamedTuple

from flurm.core.apply import apply
from flurm.core.commands import AnyCommand
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster


class ChangeSet(NamedTuple):
    """An applied command with the previous state, its outcome and the records that it wrote."""

    command: AnyCommand
    before: Cluster
    outcome: Outcome
    touched: list[int | str]
    """The job ids and node names whose records or steps were written. Some may be unchanged."""


def apply_tracked(cluster: Cluster, command: AnyCommand) -> ChangeSet:
    """Apply a command and record which jobs and nodes it wrote."""
    after, reply, effects = apply(cluster.with_(touched=()), command)
    keys, chain = {}, after.touched
    while chain:
        key, chain = chain
        keys[key] = True
    return ChangeSet(command, cluster, Outcome(after.with_(touched=None), reply, effects), [*reversed(keys)])
