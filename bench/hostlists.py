"""Time hostlist operations on 10,000 names. Run: python -m bench.hostlists

Each result is the best of several runs, in milliseconds of thread CPU time, because the budget of 5 ms per operation
assumes an idle core.
"""

import random
import time
from collections.abc import Callable

from protocol.hostlist import contains, count, difference, expand, fold, fold_sorted, intersect

HOSTS = 10_000
RUNS = 20


def build_cases() -> dict[str, Callable[[], object]]:
    """Return the hostlist operations to time, keyed by label."""
    names = [f"n{number}" for number in range(1, HOSTS + 1)]
    shuffled = random.Random(1).sample(names, HOSTS)
    folded, padded, plain, scattered = f"n[1-{HOSTS}]", f"n[00001-{HOSTS}]", ",".join(names), fold(names[::2])
    return {
        "expand one range": lambda: expand(folded),
        "expand one padded range": lambda: expand(padded),
        "expand names without brackets": lambda: expand(plain),
        "expand 5,000 single numbers": lambda: expand(scattered),
        "compress sorted names": lambda: fold(names),
        "compress unsorted names": lambda: fold(shuffled),
        "sort and compress unsorted names": lambda: fold_sorted(shuffled),
        "count": lambda: count(folded),
        "count names without brackets": lambda: count(plain),
        "contains": lambda: contains(folded, "n7777"),
        "intersect": lambda: intersect(folded, "n[5000-14999]"),
        "difference": lambda: difference(folded, "n[5000-14999]"),
    }


def best_time_ms(operation: Callable[[], object]) -> float:
    """Return the shortest CPU time of `RUNS` calls, in milliseconds."""
    best_s = float("inf")
    for _ in range(RUNS):
        started_s = time.thread_time()
        operation()
        best_s = min(best_s, time.thread_time() - started_s)
    return best_s * 1000


def main() -> None:
    """Print the time of each hostlist operation."""
    for label, operation in build_cases().items():
        print(f"{label:32} {best_time_ms(operation):7.3f} ms")


if __name__ == "__main__":
    main()
