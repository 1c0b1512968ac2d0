"""A set of blob digests that can be large without blocking other threads.

With 200,000 jobs, each resize, sort, garbage collection or deallocation of a plain set is one C call of 30 ms or more.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Set


class DigestSet(Set[str]):
    """An immutable set of hexadecimal digests, sharded by their first two digits. It iterates in sorted order."""

    def __init__(self, digests: Iterable[str]) -> None:
        """Collect `digests`, which may have duplicates."""
        # The shards are dictionaries, because the garbage collector skips those that hold only strings.
        self._shards: defaultdict[str, dict[str, None]] = defaultdict(dict)
        for digest in digests:
            self._shards[digest[:2]][digest] = None

    def __contains__(self, digest: object) -> bool:
        """Return whether `digest` is in the set."""
        return isinstance(digest, str) and digest in self._shards.get(digest[:2], ())

    def __iter__(self) -> Iterator[str]:
        """Yield the digests in ascending order."""
        for prefix in sorted(self._shards):
            yield from sorted(self._shards[prefix])

    def __len__(self) -> int:
        """Return the number of digests."""
        return sum(map(len, self._shards.values()))

    def __del__(self) -> None:
        """Free the shards one at a time, so that other threads can run in between."""
        while self._shards:
            self._shards.popitem()
