"""The names, sizes and times of a job's files, from its node or else from its copy."""

from collections.abc import Callable, Iterator

from flurm.client.connection import ControllerClient
from flurm.client.cp.job_directories import JobDirectory, fetch_jobs
from flurm.client.cp.places import Located
from flurm.client.cp.transfer import explaining_errors
from flurm.client.errors import CommandError
from flurm.client.job_targets import array_task_ids
from flurm.trees.listing import DIRECTORY, LINK, Entry
from flurm.trees.source import Selection


def list_job_path(
    name: str, path: str, controller: ControllerClient, node: str | None, log: Callable[[str], None]
) -> list[Entry]:
    """Return the result of `list_path` for the ID of a job or a task. Raises CommandError or RpcError."""
    (job, *_), is_array = fetch_jobs(name, controller)
    if is_array:
        example = f"{job.array_job_id}_{min(array_task_ids(job))}"
        raise CommandError(f"job {name} is an array; name one of its tasks, such as {example}")
    return [*list_path(JobDirectory(job, controller, node), path or ".", log)]


def describe_kind(entry: Entry) -> str:
    """Return "file", "directory", "link" or "other"."""
    return "file" if entry.has_content else {DIRECTORY: "directory", LINK: "link"}.get(entry.kind, "other")


def list_path(directory: JobDirectory, text: str, log: Callable[[str], None]) -> Iterator[Entry]:
    """Yield a directory's entries, or those that a name or pattern selects. Raises CommandError."""
    return list_located(directory.find(text, log), directory.select(text))


def list_located(located: Located, selection: Selection) -> Iterator[Entry]:
    """Yield the same as `list_path`, given the source of the files."""
    with explaining_errors():
        for entry in located.source.list_entries(selection, depth=1 if located.found.is_literal else 0):
            _, is_inside, name = entry.path.partition("/")
            if is_inside or entry.kind != DIRECTORY or not located.found.is_literal:
                yield entry._replace(path=name or entry.path)
