"""Reading the submission that a job's node keeps (`flurm.unpacking.submission_files`), from there or from a copy.

A file that release 0.4.0 wrote has the shell's values too. They have expired all the same, so they are dropped here.
"""

import contextlib
import posixpath
from collections.abc import Sequence
from itertools import islice

from flurm.client.connection import ControllerClient
from flurm.client.cp.places import ClientNodes, Place
from flurm.client.cp.transfer import explaining_errors
from flurm.client.errors import CommandError
from flurm.client.rerun.submission import Submission
from flurm.client.sync.expiry import directory_of
from flurm.trees.calls import Call, CopyError
from flurm.trees.live import LiveTree
from flurm.trees.messages import GetHead
from flurm.trees.source import read_file
from flurm.trees.stored import StoredTree
from protocol.job_directory import SUBMISSION_NAME
from protocol.job_variables import without_shell_values
from protocol.messages import JobInfo

MAX_BYTES = 256 << 20
MAX_SEARCHED_TASKS = 16


def read_from_node(place: Place) -> Submission:
    """Return the submission of a job's directory. Raises CommandError."""
    source = LiveTree(place.call, is_submission=True)
    with explaining_errors():
        return _parse(read_file(source, SUBMISSION_NAME, MAX_BYTES)[1], f"on {place.node}")


def read_from_copy(call: Call) -> Submission:
    """Return the submission in the copy of a job's directory. Raises CommandError."""
    try:
        stored = StoredTree(call, call(GetHead()).latest_pages)
        wanted = islice((entry for entry in stored.entries() if entry.path == SUBMISSION_NAME), 1)
        return _parse(b"".join(data for _, _, data in stored.read_entries(wanted)), "in its copy")
    except CopyError as error:
        raise CommandError(f"cannot read its copy: {error}") from None


def _parse(text: bytes, place: str) -> Submission:
    try:
        return Submission.parse(without_shell_values(text))
    except ValueError:
        raise CommandError(f"the record of its submission is missing or damaged {place}") from None


def find_submission(tasks: Sequence[JobInfo], controller: ControllerClient) -> Submission | None:
    """Return the submission from the node or the copy of one of an array's tasks, or None. Raises RpcError."""
    started = [job for job in tasks if job.batch_host and directory_of(job)]
    # `flurm clean` may have deleted most of the directories, so the sample is spread over the array.
    for job in started[:: len(started) // MAX_SEARCHED_TASKS + 1]:
        place = Place(
            ClientNodes(controller), job.job_id, job.batch_host or "", posixpath.basename(directory_of(job) or "")
        )
        with contextlib.suppress(CommandError):
            return read_from_node(place)
        for copy in place.find_copies():
            with contextlib.suppress(CommandError):
                return read_from_copy(copy.call)
    return None
