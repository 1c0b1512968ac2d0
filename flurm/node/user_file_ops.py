"""Operations on a user's files, run for flurmd by a child of the zygote that becomes that user.

A request names the operation, the user and the path. It comes with a file descriptor for the data block and a socket on
which the child replies with an errno, or 0 on success.
"""

import contextlib
import errno
import json
import os
import signal
import socket
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from flurm.node import private_dirs
from flurm.node.bcast import write_block
from flurm.node.copies.output_changes import read_changes
from flurm.node.directory_cleanup import measure_trees, remove_trees
from flurm.node.file_op_batch import run_batch
from flurm.node.job_directory import copy_files, remove_tree, write_free_bytes
from flurm.node.output_records import append_error, read_output_chunk
from flurm.node.process_setup import become_user, close_fds_except, reset_signals
from flurm.node.small_files import read_small_files
from flurm.node.venvs.cache import measure_cache
from flurm.portable.sockets import NO_SIGNAL
from flurm.unpacking import submission_files

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import UserIdentity


TIMEOUT_S = 60
"""How long the file system may take for one block."""
WATCH_OP = "watch"
"""The request for a process of `flurm.node.copies.watcher`, which has no time limit."""
READ_TREES_OP = "read_trees"
_OPERATIONS: dict[str, Callable[[dict[str, Any], int], None]] = {
    "write": write_block,
    "read": read_output_chunk,
    "read_changes": read_changes,
    "complain": append_error,
    "remove": remove_tree,
    "copy": copy_files,
    "read_small": read_small_files,
    "batch": partial(run_batch, {"read": read_output_chunk, "copy": copy_files}),
    "measure": measure_trees,
    "measure_uv_cache": measure_cache,
    "remove_all": remove_trees,
    "move_submissions": submission_files.move_out,
    "free": write_free_bytes,
}


def run_file_op(request: dict[str, Any], block_fd: int, reply_socket: socket.socket) -> None:
    """Become the user, perform a file operation and reply with its errno, or 0 on success.

    The operation writes an sbcast block from `block_fd`, reads job output into `block_fd`, appends an error to a job's
    output, or copies, measures or removes jobs' directories. Call this in a dedicated process.
    """
    error_number = errno.EIO
    try:
        close_fds_except(block_fd, reply_socket.fileno())
        reset_signals()
        signal.alarm(request.get("timeout_s", TIMEOUT_S) + 1)
        if request.get("is_packed"):
            import cramjam  # noqa: F401  # The user may be unable to read the library.
        operation = _find_operation(request["do"])
        if request.get("private"):
            private_dirs.enter_namespace(request["private"])
        become_user(cast("UserIdentity", {"umask": 0o022} | request))
        operation(request, block_fd)
        error_number = 0
    except OSError as error:
        error_number = error.errno or errno.EIO
    except ValueError:
        error_number = errno.EINVAL
    finally:
        with contextlib.suppress(BrokenPipeError):  # The requester has stopped waiting.
            reply_socket.send(str(error_number).encode(), NO_SIGNAL)


def _find_operation(name: str) -> Callable[[dict[str, Any], int], None]:
    if name == READ_TREES_OP:
        from flurm.node.copies.small_trees import read_small_trees  # Imported late to keep the forks of stepds fast.

        return read_small_trees
    if name == "look":
        from flurm.portable.directory_views import prepare_look

        return partial(_write_result, prepare_look())
    return _OPERATIONS[name]


def _write_result(function: Callable[[dict[str, Any]], object], request: dict[str, Any], block_fd: int) -> None:
    os.write(block_fd, json.dumps(function(request)).encode())
