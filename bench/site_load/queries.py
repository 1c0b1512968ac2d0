"""The commands and HTTP requests with which users and monitoring programs poll the site."""

from typing import NamedTuple


class Query(NamedTuple):
    """A query and its interval on the busy site. An HTTP query has no command here, because it depends on the side."""

    interval_s: float
    command: str | None = None
    lists_all_jobs: bool = False


REST_QUERY = "REST jobs"
QUERIES = {
    "squeue": Query(5, "squeue", lists_all_jobs=True),
    "squeue -u": Query(0.5, "squeue -u {user}"),
    "squeue -j": Query(0.5, "squeue -j {job}"),
    "squeue --start": Query(20, "squeue --start", lists_all_jobs=True),
    "sinfo": Query(2, "sinfo"),
    "sprio": Query(30, "sprio", lists_all_jobs=True),
    "sshare": Query(15, "sshare"),
    "sacct": Query(5, "sacct"),
    "sbatch --test-only": Query(30, "sbatch --test-only -N 4 --exclusive -t 60 --wrap true"),
    REST_QUERY: Query(60, lists_all_jobs=True),
    "metrics": Query(15),
}
