"""Converting the files that earlier releases have left on this node (`actors.flurmd.conversions`)."""

import json
import os
from collections import defaultdict
from itertools import batched
from pathlib import Path

from flurm.node import job_directory
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.user_file_ops import request_file_op
from flurm.node.data_sets.leader import ask_leader
from flurm.trees.calls import CopyError
from protocol.extensions import MayConvertFiles

DIRECTORIES_PER_PROCESS = 100


def convert(system: NodeSystem) -> bool:
    """Convert everything, or return False if that has to wait. Raises OSError or OtpError."""
    spool_dir = Path(system.env.settings.spool_dir)
    if not job_directory.list_records(spool_dir):
        return True
    try:
        if not ask_leader(system.env.controllers, MayConvertFiles()):
            return False
    except CopyError:  # A controller of release 0.4.0 refuses the request.
        return False
    _move_submissions_out(spool_dir, system)
    return True


def _move_submissions_out(spool_dir: Path, system: NodeSystem) -> None:
    by_owner = defaultdict[tuple[int, int, tuple[int, ...]], list[str]](list)
    for record in job_directory.load_records(spool_dir):
        by_owner[record["uid"], record["gid"], tuple(record["gids"])].append(record["path"])
    failure = None
    for (uid, gid, gids), paths in by_owner.items():
        for batch in batched(paths, DIRECTORIES_PER_PROCESS, strict=False):
            request = {"do": "move_submissions", "uid": uid, "gid": gid, "gids": gids}
            if error_number := request_file_op(request, system, json.dumps(batch).encode())[0]:
                failure = OSError(error_number, os.strerror(error_number), str(Path(batch[0]).parent))
    if failure:
        raise failure
