"""Limits a daemon's connections so that enough file descriptors remain for its other work.

Any client can consume descriptors, and a process that has none left can neither write its log nor respond. The soft
limit is raised to fit the configured connections. If the hard limit prevents that, fewer connections are allowed.
"""

import resource

RESERVED_FDS = 512
"""Kept for the log, blobs, handlers with their epoll instances and connections, agents and the HTTP server."""
MIN_FDS = 64
"""With fewer descriptors, a controller fails before it can report the shortage."""


def is_fd_limit_too_low() -> bool:
    """Return whether the hard limit on open files is too low to run a controller."""
    return 0 <= resource.getrlimit(resource.RLIMIT_NOFILE)[1] < MIN_FDS


def raise_fd_limit(connections: int) -> int:
    """Raise the soft limit on open files to fit `connections` idle connections, and return how many fit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = connections + RESERVED_FDS
    if soft != resource.RLIM_INFINITY and soft < needed:
        soft = needed if hard == resource.RLIM_INFINITY else min(needed, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return allowed_connections(connections)


def allowed_connections(connections: int) -> int:
    """Return how many of `connections` idle connections fit under the current limit on open files."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return connections
    return max(min(connections, soft - RESERVED_FDS), min(connections, soft // 4))
