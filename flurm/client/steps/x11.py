"""Support for `--x11`, which forwards connections from the job's nodes to the user's display."""

import os
import re
import socket
import subprocess

from flurm.client.steps.diagnostics import CommandLog
from protocol.constants import X11Flag
from protocol.messages.job_submit import JobDescription


def request_forwarding(job: JobDescription, scope: str, log: CommandLog) -> None:
    """Request X11 forwarding on all of the job's nodes, the first or the last. Raises CommandError."""
    if scope.upper() not in X11Flag.__members__:
        raise log.make_error("Invalid --x11 specification", 255)
    if not (display := re.fullmatch(r"(.*):([0-9]{1,4})(?:\.[0-9]+)?", os.environ.get("DISPLAY", ""))):
        raise log.make_error("No DISPLAY variable set, cannot setup x11 forwarding.", 255)
    # use the xauth in the user's PATH
    xauth_output = subprocess.run(["xauth", "list", display[0]], capture_output=True, text=True, check=False).stdout  # noqa: S607
    if not (cookie := re.search(r"MIT-MAGIC-COOKIE-1 +([0-9a-f]+)", xauth_output)):
        raise log.make_error(f"xauth has no cookie for display {display[0]}")
    job.x11, job.x11_magic_cookie = int(X11Flag[scope.upper()]), cookie[1]
    if display[1] in ("", "unix"):
        job.x11_target = f"/tmp/.X11-unix/X{display[2]}"  # noqa: S108  # the standard X11 socket directory
    else:
        job.x11_target, job.x11_target_port = display[1], 6000 + int(display[2])


def connect(job: JobDescription) -> socket.socket:
    """Connect to the X11 display in the job's own request, never to another address. Raises OSError."""
    if job.x11_target_port:
        return socket.create_connection((job.x11_target, job.x11_target_port))
    with socket.socket(socket.AF_UNIX) as server:
        server.connect(job.x11_target or "")
        return server.dup()
