"""One round of copying the directories of a user's short jobs.

One process reads them, and one request sends what the holder lacks.
This is for first runs that have succeeded before they got a watcher, as the tasks of a large array do. A directory that
is large or in any way unusual is left to `directories`.
"""

import io
import json
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from flurm.node import job_directory
from flurm.node.copies import peers, states
from flurm.node.copies.directories import describe_run, failed_round, output_paths, unfilled_round, watcher_request
from flurm.node.copies.ledger import RETRY_DELAY_S, Round
from flurm.node.copies.small_trees import SmallTree, SmallTrees
from flurm.node.copies.states import DirectoryCopy
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.user_file_ops import request_file_op
from flurm.node.user_file_ops import READ_TREES_OP
from flurm.otp import OtpError
from flurm.trees.blobs import find_missing
from flurm.trees.calls import CopyError, direct
from flurm.trees.listing import BLOB_BYTES
from flurm.trees.messages import Create, NewCopy, decode
from protocol.job_copies import Holder, directory_copy_name

MAX_JOBS = 32
"""The holder syncs each copy by itself, and must reply in time on a slow disk too."""


class _Job(NamedTuple):
    copy: DirectoryCopy
    request: dict[str, Any]
    """The record of the directory, with what a watcher needs."""


def run_round(system: NodeSystem, copies: Sequence[DirectoryCopy], holder: Holder | None) -> list[Round]:
    """Make the only generation of some directories. Those that do not fit into this round wait for the next."""
    try:
        rounds = {result.before.key: result for result in reversed(list(_run_round(system, copies, holder)))}
    except OSError, OtpError, ValueError, LookupError, TypeError:  # The watchers report what is wrong.
        return [Round(copy, states.Unusual()) for copy in copies]
    return [rounds.get(copy.key) or Round(copy, states.Postponed()) for copy in copies]


def _run_round(system: NodeSystem, copies: Sequence[DirectoryCopy], holder: Holder | None) -> Iterator[Round]:
    spool_dir, jobs = Path(system.env.settings.spool_dir), list[_Job]()
    for copy in copies:
        if (record := job_directory.load_record(spool_dir, copy.name)) is None:
            yield Round(copy, states.Deleted())
        elif not jobs or _identity(record) == _identity(jobs[0].request):
            jobs.append(_Job(copy, watcher_request(copy, record, output_paths(spool_dir, copy.job_id, record["path"]))))
    if not jobs:
        return
    started_s, block = time.time(), json.dumps([job.request for job in jobs]).encode()
    error_number, reply = request_file_op(_identity(jobs[0].request) | {"do": READ_TREES_OP}, system, block)
    if error_number:
        raise OSError(error_number, "cannot read the directories")
    read, due = decode(reply, SmallTrees), []
    for job, tree in zip(jobs, read.trees, strict=False):
        if tree.state == "unusual":
            yield Round(job.copy, states.Unusual())
        elif tree.state != "filled":
            yield unfilled_round(job.copy, is_shared=tree.state == "shared")
        elif holder is None:
            yield Round(job.copy, states.Looked(problem=peers.NO_HOLDER), RETRY_DELAY_S)
        else:
            due.append((job, tree))
    if due and holder:
        data = io.BytesIO(read.data)
        try:
            yield from _send(
                system, holder, due, {name: data.read(size) for name, size in read.sizes.items()}, started_s
            )
        except CopyError as error:
            yield from (failed_round(job.copy, holder, error) for job, _ in due)  # A job's first result counts.


def _identity(record: dict[str, Any]) -> dict[str, Any]:
    return {key: record[key] for key in ("uid", "gid", "gids")}


def _send(
    system: NodeSystem, holder: Holder, due: list[tuple[_Job, SmallTree]], blobs: dict[str, bytes], started_s: float
) -> Iterator[Round]:
    """Send the directories, as many in one request as it takes. Each blob that the holder lacks goes along once."""
    node, first = system.env.settings.node_name, due[0][0]
    name = directory_copy_name(first.copy.name, first.copy.rank)
    call = direct(peers.exchange_with((holder.host, holder.port), system.env.authority.signer, name))
    missing, waiting, data = (
        set(find_missing(call, blobs, first.request["user"])),
        list[tuple[_Job, NewCopy]](),
        bytearray(),
    )

    def flush() -> Iterator[Round]:
        generations = call(Create([new for _, new in waiting], data.take_bytes())).generations if waiting else []
        for (job, _), number in zip(waiting, generations, strict=True):
            yield Round(
                job.copy,
                states.Committed(holder.name, number, started_s, job.copy.ending) if number else states.Unusual(),
            )
        waiting.clear()

    for job, tree in due:
        sizes = [(blob, len(blobs[blob])) for blob in tree.blobs if blob in missing]
        if (size := sum(size for _, size in sizes)) > BLOB_BYTES:
            yield Round(job.copy, states.Unusual())  # Once its watcher has sent it, the others may lack little.
            break
        if len(data) + size > BLOB_BYTES:
            yield from flush()
        missing.difference_update(tree.blobs)
        data += b"".join(blobs[blob] for blob, _ in sizes)
        labels = describe_run(job.copy, node, job.request["outputs"]) | {"is_final": True}
        name = directory_copy_name(job.copy.name, job.copy.rank)
        waiting.append((job, NewCopy(name, job.request["user"], labels, tree.pages, sizes, time.time() - started_s)))
    yield from flush()
