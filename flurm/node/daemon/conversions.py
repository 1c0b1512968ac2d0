"""Converting the files that earlier releases have left on this node (`actors.flurmd.conversions`)."""

import json
import os
from collections import defaultdict
from itertools import batched
from pathlib import Path

from flurm.node import job_directory
from flurm.node.daemon.environment import NodeSystem
from flurm.node.daemon.user_file_ops import request_file_op

DIRECTORIES_PER_PROCESS = 100


def convert(system: NodeSystem) -> None:
    """Move the submissions that releases up to 0.4.0 kept in jobs' directories. Raises OSError or OtpError."""
    spool_dir = Path(system.env.settings.spool_dir)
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
