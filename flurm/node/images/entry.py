"""How a process of the job's user enters a step's container, and the environment that it has there.

It connects to the keeper's socket and reads JSON lines:

    {"asks": true}          the first process answers with its environment and working directory
    {"notice": "..."}       a line for stderr, about the pull
    {"error": "..."}        there is no container; only the first process gets the reason
    {"environment": ...}    the container is ready; the line carries the namespaces to join
"""

import contextlib
import json
import os
import re
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from flurm.portable import namespaces
from flurm.portable.sockets import connect_unix
from protocol.container_images import KEEP_VARIABLE

SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
STEP_VARIABLE = "FLURM_CONTAINER_STEP"
"""The variable that tells a tunnel server the directory of the step whose container its sessions enter."""
SOCKET = "container"
"""The name of the keeper's socket in the step's spool directory."""
CONTROL_DIR = "/.flurm"
"""Where a container has the files of `host_commands`."""
_HOST_VARIABLES = re.compile(r"PATH|LD_LIBRARY_PATH|LD_PRELOAD|PYTHONHOME|VIRTUAL_ENV|BASH_ENV|CONDA_\w+")
"""Variables that point at the host's programs and libraries."""
_JOB_VARIABLES = re.compile(r"HOME|USER|LOGNAME|TMPDIR|TERM|(SLURM|FLURM|PMI|PMIX)_\w+|(CUDA|ROCR)_VISIBLE_DEVICES")
"""Variables that an image cannot override."""


class ContainerError(Exception):
    """An image could not be pulled or started. The message is for the job's owner."""


def enter(step_directory: Path, environment: dict[str, str]) -> dict[str, str]:
    """Wait for a step's container, move this process into it, and return its environment there.

    Python cannot import anything afterwards. Raises ContainerError or OSError.
    """
    message, fds = await_container(step_directory, environment)
    for fd in fds:
        namespaces.join(fd)
    namespaces.forbid_new_privileges()
    work_dir = message["work_dir"]
    try:
        Path(work_dir).mkdir(parents=True, exist_ok=True)
        os.chdir(work_dir)
    except OSError as error:
        raise ContainerError(f"cannot enter the working directory {work_dir}: {error.strerror}") from None
    if os.isatty(0):  # The container has its own /dev/pts, so ttyname(3) searches /dev.
        with contextlib.suppress(OSError):
            Path(f"/dev/tty.{os.getpid()}").symlink_to(f"/proc/{os.getpid()}/fd/0")
    if by_task := message["task_variables"]:
        environment = environment | by_task[int(environment.get("SLURM_LOCALID", 0)) % len(by_task)]
    result = container_environment(environment, message["environment"], message["kept"]) | {"PWD": work_dir}
    return result | {"SHELL": login_shell(result.get("SHELL", ""))}


def await_container(step_directory: Path, environment: dict[str, str]) -> tuple[dict[str, Any], list[int]]:
    """Return the keeper's description of the container, and its namespaces. Raises ContainerError or OSError."""
    with socket.socket(socket.AF_UNIX) as keeper:
        connect_unix(keeper, step_directory, SOCKET)
        for message, fds in _receive(keeper):
            if "asks" in message:
                keeper.sendall(json.dumps({"environment": environment, "cwd": str(Path.cwd())}).encode() + b"\n")
            elif "notice" in message:
                with contextlib.suppress(OSError):
                    os.write(2, os.fsencode(f"{message['notice']}\n"))
            elif "error" in message:
                raise ContainerError(message["error"])
            else:
                return message, fds
    raise ContainerError("the process that sets up the container was killed; --mem may be too low")


def login_shell(preferred: str) -> str:
    """Return the user's shell if the container has it, or else a substitute. The caller has entered the container."""
    return next((path for path in (preferred, "/bin/bash") if os.access(path, os.X_OK)), "/bin/sh")


def container_environment(of_job: dict[str, str], of_image: dict[str, str], kept_names: str) -> dict[str, str]:
    """Return the job's variables, overridden by the image's, except for those that `kept_names` lists."""
    kept = {*kept_names.split(","), *of_job.get(KEEP_VARIABLE, "").split(",")}
    result = {"PATH": SYSTEM_PATH} | {
        name: text for name, text in of_job.items() if not _HOST_VARIABLES.fullmatch(name)
    }
    result |= of_image | {name: text for name, text in of_job.items() if name in kept or _JOB_VARIABLES.fullmatch(name)}
    if f"{CONTROL_DIR}/bin" not in result["PATH"].split(":"):
        result["PATH"] += f":{CONTROL_DIR}/bin"
    return result


def _receive(keeper: socket.socket) -> Iterator[tuple[dict[str, Any], list[int]]]:
    """Yield each message with the descriptors received so far."""
    buffer, fds = b"", list[int]()
    while (received := socket.recv_fds(keeper, 65536, 3))[0]:
        for fd in received[1]:
            os.set_inheritable(fd, False)
            fds.append(fd)
        *lines, buffer = (buffer + received[0]).split(b"\n")
        yield from ((json.loads(line), fds) for line in lines)
