"""Records of where the working directory of a job without a snapshot is (`flurm.core.jobs.work_directories`)."""

from flurm.core.records.record import Record


class DirectoryOrigin(Record, frozen=True):
    """The host from which a job was submitted, and what identifies its working directory there."""

    host: str
    view: str = ""
    """A `flurm.portable.directory_views.View`, or "" if that host has given none."""
    words: tuple[str, ...] | None = None
    """If the job may be from the home directory, the words of its command line that may name files there."""


class DirectoryNodes(Record, frozen=True):
    """The nodes that have a job's working directory. Jobs from different directories usually share one value."""

    own: tuple[str, ...] = ()
    """The nodes on the submitting host."""
    shared: str = ""
    """The host list of the other nodes."""
    newest_daemon_s: int = 0
    """The latest start of their daemons. A daemon that is newer may follow a reboot that has lost the mount."""
