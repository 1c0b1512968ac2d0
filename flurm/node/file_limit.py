"""The open file limit (RLIMIT_NOFILE) of flurmd and of the processes that it starts for users.

flurmd has one connection per step. A job that calls srun has two or three steps, so a node with 384 CPUs needs more
than the usual 1,024 files. Jobs must not inherit the higher limit, because it breaks programs that use select(2). The
zygote, from which all jobs descend, therefore restores the original limit.
"""

import contextlib
import functools
import resource

TARGET_LIMIT = 1 << 17


@functools.cache
def original_soft_limit() -> int:
    """Return the soft open file limit from before `raise_soft_limit` was called."""
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def raise_soft_limit() -> None:
    """Raise this process's soft open file limit to `TARGET_LIMIT`, capped by the hard limit."""
    if 0 <= original_soft_limit() < TARGET_LIMIT:
        set_soft_limit(TARGET_LIMIT)


def max_concurrent_scripts() -> int:
    """Return how many prologs and epilogs may run at once under the open file limit.

    Each needs four descriptors while it starts, and half of the limit is reserved for other uses.
    """
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return max(1, (TARGET_LIMIT if soft < 0 else soft) // 8)


def set_soft_limit(limit: int) -> None:
    """Set the soft open file limit, capped by the hard limit. Ignore a refusal, as on old macOS."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit if hard < 0 else min(limit, hard), hard))
