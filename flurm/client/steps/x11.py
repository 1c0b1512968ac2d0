"""`--x11`: this user's display, to which the nodes of his job may have connections passed on."""

from __future__ import annotations

import os
import re
import socket
import subprocess

from flurm.client.steps.voice import Voice
from protocol.constants import X11Flag
from protocol.messages import JobDescription

__all__ = ["ask_for", "connect"]


def ask_for(job: JobDescription, where: str, voice: Voice) -> None:
    """Have a job ask for displays on all of its nodes, the first or the last. Raises CommandError."""
    if where.upper() not in X11Flag.__members__:
        raise voice.failure("Invalid --x11 specification", 255)
    if not (display := re.fullmatch(r"(.*):([0-9]{1,4})(?:\.[0-9]+)?", os.environ.get("DISPLAY", ""))):
        raise voice.failure("No DISPLAY variable set, cannot setup x11 forwarding.", 255)
    listed = subprocess.run(["xauth", "list", display[0]], capture_output=True, text=True, check=False).stdout  # noqa: S607 the user's
    if not (cookie := re.search(r"MIT-MAGIC-COOKIE-1 +([0-9a-f]+)", listed)):
        raise voice.failure(f"xauth has no cookie for display {display[0]}")
    job.x11, job.x11_magic_cookie = int(X11Flag[where.upper()]), cookie[1]
    if display[1] in ("", "unix"):
        job.x11_target = f"/tmp/.X11-unix/X{display[2]}"  # noqa: S108 X's own place
    else:
        job.x11_target, job.x11_target_port = display[1], 6000 + int(display[2])


def connect(job: JobDescription) -> socket.socket:
    """A connection to the display that the job has asked for, and to no other place. Raises OSError."""
    if job.x11_target_port:
        return socket.create_connection((job.x11_target, job.x11_target_port))
    with socket.socket(socket.AF_UNIX) as server:
        server.connect(job.x11_target or "")
        return server.dup()
