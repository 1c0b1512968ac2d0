"""Cache for values derived from tables of the cluster state."""

from operator import attrgetter, is_

from flurm.core.records.cluster import Cluster
from flurm.core.records.registry import Registry


class StateCache[K, V]:
    """Thread-safe cache of values derived from some tables of the cluster state.

    It starts a new, empty dictionary when one of the tables is replaced or the size limit is reached. Other threads
    keep the dictionary that they already hold.
    """

    def __init__(self, tables: str, most: int = 1024) -> None:
        """Create a cache that is emptied when certain state attributes change or it has `most` entries.

        `tables` is the space-separated list of those attribute names.
        """
        names = tables.split()
        # Repeat a name to always get a tuple.
        self._get_tables, self._max_size = attrgetter(names[0], *names), most
        self._current: tuple[tuple[object, ...], dict[K, V]] = (None,), {}

    def for_state(self, cluster: Cluster | Registry, extra_size: int = 0) -> dict[K, V]:
        """Return the mutable cache dictionary for this state. `extra_size` raises the size limit."""
        tables, (cached_tables, cache) = self._get_tables(cluster), self._current
        if len(cache) >= self._max_size + extra_size or not all(map(is_, tables, cached_tables)):
            cache = {}
            self._current = tables, cache
        return cache
