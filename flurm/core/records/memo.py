"""What was worked out from some tables of the state, kept for as long as these are the very same."""

from operator import attrgetter, is_
from typing import Generic, TypeVar

from flurm.core.records.cluster import Cluster
from flurm.core.records.registry import Registry

K = TypeVar("K")
V = TypeVar("V")


class Memo(Generic[K, V]):
    """For any thread: whoever has another state than the last one begins anew, and disturbs nobody."""

    def __init__(self, tables: str, most: int = 1024) -> None:
        names = tables.split()
        self._tables, self._most = attrgetter(names[0], *names), most  # of one name alone it would make no tuple
        self._kept: tuple[tuple[object, ...], dict[K, V]] = (None,), {}

    def of(self, cluster: Cluster | Registry, more: int = 0) -> dict[K, V]:
        """What is known of this state, to be added to. Who needs much at once has room for so many `more`."""
        now, (then, known) = self._tables(cluster), self._kept
        if len(known) >= self._most + more or not all(map(is_, now, then)):
            known = {}
            self._kept = now, known
        return known
