"""Operations on a user's files, run for flurmd by a child of the zygote that becomes that user.

A request names the operation, the user and the path. It comes with a file descriptor for the data block and a socket on
which the child replies with an errno, or 0 on success. After one of `AGENT_OPS`, it waits for more of them there.
"""

import contextlib
import errno
import importlib
import json
import os
import signal
import socket
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from flurm.node import private_dirs
from flurm.node.bcast import write_block
from flurm.node.directory_cleanup import measure_trees, remove_trees
from flurm.node.event_loop import wait_readable
from flurm.node.job_directory import remove_tree, sync_file_systems, write_existence, write_free_bytes
from flurm.node.output_records import append_error
from flurm.node.process_setup import become_user, close_fds_except, reset_signals
from flurm.node.venvs.cache import measure_cache
from flurm.portable.sockets import receive_message, send_message
from flurm.unpacking import submission_files

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import UserIdentity


TIMEOUT_S = 60
"""How long the file system may take for one block."""
WATCH_OP = "watch"
"""The request for a process of `flurm.node.copies.watcher`, which has no time limit."""
READ_TREES_OP = "read_trees"
AGENT_OPS = {
    "read": ("flurm.node.output_records", "read_output_chunk"),
    "read_changes": ("flurm.node.copies.output_changes", "read_changes"),
    "measure_leftovers": ("flurm.node.leftovers", "write_size"),
    "read_small": ("flurm.node.small_files", "read_small_files"),
    "read_curves": ("flurm.node.curve_files", "read_curves"),
    "read_events": ("flurm.node.curve_files", "read_events"),
    "copy": ("flurm.node.served_files", "serve"),
    READ_TREES_OP: ("flurm.node.copies.small_trees", "read_small_trees"),
}
"""The module and function of each operation that leaves its process as it was. Stepds are forked without most."""
AGENT_IDLE_S, MAX_REQUEST_BYTES = 3.0, 1 << 16
_Operation = Callable[[dict[str, Any], int], None]
_OPERATIONS: dict[str, _Operation] = {
    "write": write_block,
    "complain": append_error,
    "remove": remove_tree,
    "exist": write_existence,
    "sync": sync_file_systems,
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
    close_fds_except(block_fd, reply_socket.fileno())
    reset_signals()
    signal.alarm(request.get("timeout_s", TIMEOUT_S) + 1)
    signal.signal(signal.SIGIO, signal.SIG_IGN)  # A lease tells whether a file is open, and may be broken meanwhile.
    operations = load_agent() if request["do"] in AGENT_OPS else {request["do"]: _find_operation(request["do"])}

    try:
        if request["do"] in AGENT_OPS:
            from flurm.trees.calls import reuse_buffers

            reuse_buffers()
        if request.get("is_packed"):
            import cramjam  # noqa: F401  # The user may be unable to read the library.
        if request.get("private"):
            private_dirs.enter_namespace(request["private"])
        become_user(cast("UserIdentity", {"umask": 0o022} | request))
    except OSError as error:
        send_message(reply_socket, str(error.errno or errno.EIO).encode())
        return
    with contextlib.suppress(ConnectionError):  # The requester has stopped waiting.
        _reply(operations[request["do"]], request, block_fd, reply_socket)
        while request["do"] in AGENT_OPS and wait_readable([reply_socket.fileno()], AGENT_IDLE_S + 1):
            message, fds = receive_message(reply_socket, MAX_REQUEST_BYTES, 1)
            if not message:
                break
            _reply(operations[(request := json.loads(message))["do"]], request, fds[0], reply_socket)


def _reply(operation: _Operation, request: dict[str, Any], block_fd: int, reply_socket: socket.socket) -> None:
    error_number = errno.EIO
    signal.alarm(request.get("timeout_s", TIMEOUT_S) + 1)
    try:
        operation(request, block_fd)
        error_number = 0
    except OSError as error:
        error_number = error.errno or errno.EIO
    except ValueError:
        error_number = errno.EINVAL
    finally:
        signal.alarm(0)
        os.close(block_fd)
        os.chdir("/")
        send_message(reply_socket, str(error_number).encode())


def load_agent() -> dict[str, _Operation]:
    """Import all of an agent's operations. Its user may be unable to read them."""
    return {name: getattr(importlib.import_module(module), function) for name, (module, function) in AGENT_OPS.items()}


def _find_operation(name: str) -> _Operation:
    if name == "look":
        from flurm.portable.directory_views import prepare_look

        return partial(_write_result, prepare_look())
    return _OPERATIONS[name]


def _write_result(function: Callable[[dict[str, Any]], object], request: dict[str, Any], block_fd: int) -> None:
    os.write(block_fd, json.dumps(function(request)).encode())
