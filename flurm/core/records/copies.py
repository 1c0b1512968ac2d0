"""Records of where the files of jobs are (`flurm.core.jobs.copies`)."""

from flurm.core.records.record import Record


class JobDirectory(Record, frozen=True):
    """The newest directory of one of a job's nodes, and its copy on another machine."""

    rank: int
    """The node's position in its run, where 0 is the node of the batch script."""
    run: int
    node: str
    holder: str = ""
    """The node with a whole generation of the directory, or "" if there is none."""
    generation: int = 0
    made_s: int = 0
    is_final: bool = False
    """Whether the job has stopped on the node, and the copy has all that it will get."""
    is_shared: bool = False
    """Whether the directory is on a network file system, and so needs no copy."""
    problem: str = ""
    """Why the copy is missing or behind."""


class CopyCount(Record, frozen=True):
    """The number of jobs with files on a node, and how many of them lack a current copy, with one of the reasons."""

    jobs: int = 0
    single: int = 0
    reason: str = ""
    job_ids: tuple[int, ...] = ()
    """The IDs of the jobs with one copy, as far as a report has room for them."""
