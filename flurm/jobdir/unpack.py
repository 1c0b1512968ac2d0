"""The program that downloads a snapshot into a job's directory. A node runs it as the job's user.

    python -m flurm.jobdir DIGEST DIRECTORY RUN [PLACE]

PLACE says in JSON which part this node plays in a job whose directories have copies. A later run then gets the newest
files from `restore`, and a notice about that goes to stdout. The job's inputs (`flurm.jobdir.inputs`) are in the
variable `INPUTS_VARIABLE`.
"""

import contextlib
import json
import os
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.rerun.submission import keep_submission
from flurm.client.sync.download import Download
from flurm.jobdir.connecting import connect
from flurm.unpacking import array_cache
from flurm.unpacking.filling import FILLED, Source, fill, lock_directory, write_marker
from flurm.util.disk_space import NoRoomError, room_for
from protocol.job_directory import (
    INPUTS_VARIABLE,
    NO_ROOM_STATUS,
    RESTORING,
    is_array_task,
    marker_text,
    rank_of,
    run_in_marker,
)

if TYPE_CHECKING:
    from flurm.jobdir.inputs import Inputs
    from flurm.jobdir.restore import Restorer


def unpack(
    source: Source,
    digest: str,
    directory: Path,
    run: int,
    open_restorer: Callable[[bytes], Restorer] | None = None,
    inputs: Inputs | None = None,
) -> str:
    """Fill a job's directory for one run, unless another task has done so. Raises CommandError or OSError.

    `open_restorer` is given if the directory has copies. The result is a notice for the job's output, or "".
    """
    if inputs:
        inputs.fetch_data()
    wanted = marker_text(digest, run)
    with lock_directory(directory) as (marker, previous):
        if previous == wanted:
            if inputs:
                inputs.check_links()
            return ""
        fill_as = partial(fill, source, str(directory), marker, inputs=inputs, has_copy=open_restorer is not None)
        if run:
            notice = _prepare_later_run(directory, run, marker, previous, fill_as, open_restorer, inputs)
        else:
            fill_as(previous)
            notice = ""
        if inputs:
            inputs.link_data()
            notice = "\nflurm: ".join(filter(None, [notice, *inputs.notices]))
        write_marker(marker, wanted)
        return notice


def _prepare_later_run(
    directory: Path,
    run: int,
    marker: int,
    previous: bytes,
    fill_as: Callable[[bytes], None],
    open_restorer: Callable[[bytes], Restorer] | None,
    inputs: Inputs | None,
) -> str:
    """Give a directory the newest whole files of the earlier runs, and return the notice about them."""
    from flurm.jobdir.restore import Filling, keep_uncopied  # A first run need not wait for these imports.
    from flurm.unpacking import watch_records

    if open_restorer is None:
        fill_as(previous)
        notice = keep_uncopied(directory, run_in_marker(previous))
    else:
        filling = Filling(
            begin=partial(write_marker, marker, RESTORING),
            fill=partial(fill_as, RESTORING),
            keep=partial(fill_as, previous),
            write_manifest=partial(fill_as, FILLED),
        )
        with inputs.removed_if_no_room() if inputs else contextlib.nullcontext():
            notice = open_restorer(previous).prepare(filling)
    watch_records.begin(directory, run)  # The verdict on the earlier run then no longer counts.
    return notice


def _open_restorer(text: str, directory: Path, marker: bytes) -> Restorer:
    from flurm.jobdir.newest_files import Position  # A first run need not wait for these imports.
    from flurm.jobdir.restore import Restorer

    job_id, node, nodes, outputs = json.loads(text)
    return Restorer(connect(), Position(job_id, node, rank_of(node, nodes) or 0, outputs), directory, marker)


def _open_inputs() -> Inputs | None:
    if INPUTS_VARIABLE not in os.environ:
        return None
    from flurm.jobdir.inputs import Inputs  # Most jobs need not wait for these imports.

    inputs, node, work_dir = json.loads(os.environ[INPUTS_VARIABLE])
    return Inputs(inputs, node, work_dir, connect())


def main() -> int:
    """Unpack the snapshot that the arguments name. A failure is described on stderr."""
    digest, directory, run, *place = sys.argv[1:]
    source = Download(lambda: connect().gateway(), digest)
    open_restorer = partial(_open_restorer, place[0], Path(directory)) if place else None
    is_cacheable = is_array_task(directory) and not int(run) and INPUTS_VARIABLE not in os.environ
    try:
        with room_for(directory, 0):
            submission = b""
            # It comes first, so that every copy has it. The job can do without; `flurm rerun` says if it is missing.
            with contextlib.suppress(OSError, RpcError, ValueError):
                submission = keep_submission(Path(directory), connect())
            result = unpack(source, digest, Path(directory), int(run), open_restorer, _open_inputs())
            if submission and is_cacheable:
                array_cache.save(Path(directory), digest, submission)
        print(result, flush=True)
    except NoRoomError as error:
        print(json.dumps({"path": error.path, "free_bytes": error.free, "needed_bytes": error.needed}), flush=True)
        print(error, file=sys.stderr)
        return NO_ROOM_STATUS
    except OSError as error:
        print(f"{os.fsdecode(error.filename or directory)}: {error.strerror}", file=sys.stderr)
    except (CommandError, NotConfiguredError, RpcError) as error:
        print(error, file=sys.stderr)
    else:
        return 0
    return 1
