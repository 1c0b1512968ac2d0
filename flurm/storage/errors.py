"""Storage exceptions: a full disk, a failing device, corrupt data or a locked directory."""

import errno
from pathlib import Path

_NO_SPACE_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})


class StorageError(Exception):
    """A device or file system operation failed. Data that was already durable is unaffected."""


class StorageFullError(StorageError):
    """A space, quota or file size limit was reached. It is enough to retry once space is available."""


class LogPoisonedError(StorageError):
    """A sync failed, so the Raft log file's content is unknown; writes are refused until it is reopened."""


class NewerFormatError(StorageError):
    """A file is intact, but has a format that this release does not know. It is never repaired or skipped."""

    def __init__(self, path: Path, problem: str) -> None:
        """Report what this release does not understand in the file `path`."""
        super().__init__(f"{path} was written by a newer release: {problem}. Use that release.")


class CorruptFileError(StorageError):
    """A file is damaged in a way that a crash cannot explain. Such damage is never skipped."""

    def __init__(self, path: Path, offset: int, problem: str, advice: str) -> None:
        """Report `problem` at byte `offset` of a file; `advice` tells the operator what to do."""
        self.summary = f"{path} is damaged at offset {offset}: {problem}"
        super().__init__(f"{self.summary}. {advice}")
        self.path, self.offset, self.problem, self.advice = path, offset, problem, advice


class CorruptLogError(CorruptFileError):
    """The Raft log, or the file with the term and vote, is damaged."""


class LostEntriesError(CorruptFileError):
    """The Raft log of a controller without peers has lost entries that it may have acknowledged."""

    def __init__(self, path: Path, offset: int, problem: str, looks_unwritten: bool) -> None:
        """Report the loss. `looks_unwritten` says that the entries are missing rather than garbled."""
        advice = (
            "Nothing was changed. The lost entries may hold acknowledged jobs. One of several controllers repairs this "
            "by itself when it starts, if `controllers` lists the others. Otherwise, run `flurm storage accept-loss` "
            "to continue without those entries and without reusing their job IDs."
        )
        super().__init__(path, offset, problem, advice)
        self.looks_unwritten = looks_unwritten


class CorruptSnapshotError(CorruptFileError):
    """A snapshot is damaged."""


class CorruptBlobError(CorruptFileError):
    """A stored job script or environment is damaged."""


class BlobsLostError(StorageError):
    """Unsynced job scripts or environments were lost in a failed sync and must be stored again."""

    def __init__(self, directory: Path, count: int) -> None:
        """Report that `count` job scripts or environments in `directory` were lost in a failed fsync."""
        super().__init__(
            f"{count} blobs (job scripts or environments) in {directory} were lost after a failed fsync; the Raft "
            "log has copies"
        )


class StateDirLockedError(StorageError):
    """Another process owns the state directory."""

    def __init__(self, path: Path, pid: int | None, host: str | None, since: str | None) -> None:
        """Report that the state directory `path` is locked, naming the holder and its start time if known."""
        owner = f"process {pid} on {host}, running since {since}" if pid else "another process"
        super().__init__(
            f"state directory {path} is in use by {owner}; stop that process or use a different state directory"
        )
        self.path, self.pid, self.host, self.since = path, pid, host, since


def from_os_error(action: str, path: Path, error: OSError) -> StorageError:
    """Convert an OSError raised during `action` on `path` to the matching StorageError."""
    error_class = StorageFullError if error.errno in _NO_SPACE_ERRNOS else StorageError
    return error_class(f"storage error while {action} {path}: {error.strerror or error}")
