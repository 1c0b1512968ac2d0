"""What a command has changed, for whoever keeps the history: found without a look at all the jobs that it has not."""

from typing import NamedTuple

from flurm.core.apply import apply
from flurm.core.commands import AnyCommand
from flurm.core.outcome import Outcome
from flurm.core.records.cluster import Cluster

__all__ = ["Change", "watched"]


class Change(NamedTuple):
    """A command, and what came of it."""

    command: AnyCommand
    before: Cluster
    outcome: Outcome
    touched: list[int | str]
    """Ids of jobs, and names of nodes, that were stored anew or whose steps were; some may be as they were."""


def watched(cluster: Cluster, command: AnyCommand) -> Change:
    """Apply a command."""
    after, reply, effects = apply(cluster.with_(touched=()), command)
    keys, earlier = {}, after.touched
    while earlier:
        key, earlier = earlier
        keys[key] = True
    return Change(command, cluster, Outcome(after.with_(touched=None), reply, effects), [*reversed(keys)])
