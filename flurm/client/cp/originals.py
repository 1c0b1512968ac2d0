"""Reading a job's originals (`flurm.unpacking.originals`) from its node or from a copy."""

from flurm.client.cp.transfer import explaining_errors
from flurm.trees.source import Source, read_file
from flurm.unpacking.originals import ManifestReader, Originals, ReadFile
from flurm.unpacking.received_metrics import Received, find_received, load_inherited
from protocol.job_directory import job_of_directory


def to_file_reader(source: Source) -> ReadFile:
    """Return a function that reads whole files of a job's directory. It raises CopyError."""
    return lambda name, max_bytes: read_file(source, name, max_bytes)[1]


class OriginalsReader:
    """Reads manifests, and remembers the last one, which all tasks of an array share."""

    def __init__(self) -> None:
        self._manifests = ManifestReader()

    @explaining_errors()
    def read(self, source: Source) -> Originals | None:
        """Return the snapshot of a job's directory, or None if that has no valid manifest. Raises CommandError."""
        return self._manifests.read(to_file_reader(source))


class ReceivedMetrics:
    """Tells what the tasks of an array have received of a file of metrics, with few requests to their directories."""

    def __init__(self) -> None:
        self._manifests = ManifestReader()
        self._shared: dict[tuple[str, str], Received | None] = {}

    @explaining_errors()
    def find(self, source: Source, directory_name: str, path: str) -> Received | None:
        """Return the file as a task has received it, or None if all of it is the task's. Raises CommandError."""
        if (key := (job_of_directory(directory_name).partition("_")[0], path)) in self._shared:
            return self._shared[key]
        inherited = load_inherited(to_file_reader(source))
        originals = self._manifests.read(to_file_reader(source))
        received = find_received(path, originals or {}, inherited or {})
        if inherited is None and originals is not None:  # Only the tasks of a continuation differ.
            self._shared[key] = received
        return received
