"""One round of copying the directories of a user's short jobs: one process reads them, and one request sends them.

This is for first runs that have succeeded before they got a watcher, as the tasks of a large array do. A directory that
is large or in any way unusual is left to `directories`.
"""

import json
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace

from flurm.node import job_directory
from flurm.node.copies import peers
from flurm.node.copies.directories import describe_run, failed_round, output_paths, unfilled_round, watcher_request
from flurm.node.copies.ledger import RETRY_DELAY_S, DirectoryCopy, Round
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.user_file_ops import request_file_op
from flurm.node.user_file_ops import READ_TREES_OP
from flurm.otp import OtpError
from flurm.util.file_copy.operations import Fields, decode, encode
from flurm.util.tree_copy.calls import CopyError, decode_reply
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
        rounds = {result.before.key: result for result in _run_round(system, copies, holder)}
    except OSError, OtpError, ValueError, LookupError, TypeError:  # The watchers report what is wrong.
        return list(map(_leave_to_watcher, copies))
    return [rounds.get(copy.key) or Round(copy, copy) for copy in copies]


def _leave_to_watcher(copy: DirectoryCopy) -> Round:
    return Round(copy, replace(copy, uid=None))


def _run_round(system: NodeSystem, copies: Sequence[DirectoryCopy], holder: Holder | None) -> Iterator[Round]:
    spool_dir, jobs = Path(system.env.settings.spool_dir), list[_Job]()
    for copy in copies:
        if (record := job_directory.load_record(spool_dir, copy.name)) is None:
            yield Round(copy, None)  # `flurm clean` has deleted it.
        elif not jobs or _identity(record) == _identity(jobs[0].request):
            jobs.append(_Job(copy, watcher_request(copy, record, output_paths(spool_dir, copy, record["path"]))))
    if not jobs:
        return
    started_s, block = time.time(), json.dumps([job.request for job in jobs]).encode()
    error_number, reply = request_file_op(_identity(jobs[0].request) | {"do": READ_TREES_OP}, system, block)
    if error_number:
        raise OSError(error_number, "cannot read the directories")
    fields, data = decode(reply)
    due = []
    for job, tree in zip(jobs, fields["trees"], strict=False):
        if tree["state"] == "unfilled":
            yield unfilled_round(job.copy)
        elif tree["state"] == "shared":
            yield Round(job.copy, replace(job.copy, is_filled=True, is_shared=True, is_done=True))
        elif tree["state"] != "due":
            yield _leave_to_watcher(job.copy)
        elif holder is None:
            yield Round(job.copy, replace(job.copy, is_filled=True, problem=peers.NO_HOLDER), RETRY_DELAY_S)
        else:
            due.append((job, tree))
    if due and holder:
        yield from _send(system, holder, due, data, started_s)


def _identity(record: dict[str, Any]) -> dict[str, Any]:
    return {key: record[key] for key in ("uid", "gid", "gids")}


def _send(
    system: NodeSystem, holder: Holder, due: list[tuple[_Job, Fields]], data: bytes, started_s: float
) -> list[Round]:
    node, age_s = system.env.settings.node_name, time.time() - started_s
    stored = [
        {
            "name": directory_copy_name(job.copy.name, job.copy.rank), "owner": job.request["user"], "age_s": age_s,
            "labels": describe_run(job.copy, node, job.request["outputs"]) | {"is_final": True},
            "blobs": tree["blobs"], "pages": tree["pages"],
        }
        for job, tree in due
    ]  # fmt: skip
    exchange = peers.exchange_with((holder.host, holder.port), system.env.authority.signer, stored[0]["name"])
    try:
        generations = decode_reply(exchange(encode({"do": "create", "copies": stored}, data)))[0]["generations"]
    except CopyError as error:
        return [failed_round(job.copy, holder, error) for job, _ in due]
    done = {"is_filled": True, "is_done": True, "holder": holder.name, "problem": "", "lag": "", "made_s": started_s}
    return [
        Round(job.copy, replace(job.copy, generation=generation, **done)) if generation else _leave_to_watcher(job.copy)
        for (job, _), generation in zip(due, generations, strict=True)
    ]
