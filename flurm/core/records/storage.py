"""Records of what the nodes' disks hold or lack: data sets, the inputs of jobs, and full disks."""

from flurm.core.records.record import Record

SPOOL_FULL_REASON = "SlurmdSpoolDir is full"
"""The reason with which a node is drained when it has no room to launch a job."""


class DataVersion(Record, frozen=True):
    """One immutable version of a data set, or an upload that may become one (`flurm.core.storage.data_sets`)."""

    id: str
    owner: str
    """The owner's name, which is the same on all hosts."""
    name: str
    number: int = 0
    """0 until the upload is complete."""
    last_number: int = 0
    """The highest number that the data set has had, so that a removed version's number is not used again."""
    is_shared: bool = False
    size: int = 0
    files: int = 0
    """The number of files, directories and links."""
    digest: str = ""
    """Identifies the listing, and thereby the content."""
    created_s: int = 0
    holders: tuple[str, ...] = ()
    """The nodes that have a complete copy, or the one that receives the upload."""
    copying_to: str = ""
    discarding: tuple[str, ...] = ()
    """The nodes that have yet to delete their copy."""
    is_removed: bool = False
    """Whether only the jobs that were submitted earlier can still use it."""


class JobInput(Record, frozen=True):
    """A data set (--data) or another job's files (--from), which appear at `path` in a job's working directory."""

    path: str
    source: str
    """A version such as "alice/corpus@3", or a job such as "7" or "7_3"."""
    data_id: str = ""
    source_path: str = ""
    """The path in the source job, if that differs from `path`."""
    is_array: bool = False
    needs_success: bool = True
    first_job_id: int = 0
    """If the job continues `source`, and so starts with its whole directory, the first job of their series."""
    is_pinned: bool = False
    """Whether `source` had not ended at the submission, so that the job gets an instant of its files."""


class FullDisk(Record, frozen=True):
    """A file system on a node that a run has filled, or that had no room for its directory and inputs."""

    node: str
    path: str
    free_bytes: int = 0
    needed_bytes: int = 0
    """0 if the run had started and filled it."""


class Shortage(Record, frozen=True):
    """A full disk that keeps jobs of one user off its node (`flurm.core.storage.full_disks`)."""

    disk: FullDisk
    group_id: int
    job_id: int = 0
    """0 if it applies to all of the user's jobs that have a directory."""
    until_s: int = 0
    """When to try again, if the free space does not show when the shortage has ended."""
