"""FLURM extension for tunnels: byte streams from a job's owner to a service inside the job.

    client to gateway   a WebSocket to `PATH`. The first message is the greeting. An empty message ends one direction.
    gateway to flurmd   `protocol.extensions.OpenTunnel`, whose data is the request as JSON.
    flurmd to the job   the request and the gateway's connection, passed to the job's tunnel server.

After flurmd's reply, the gateway sends `PROCEED`, and the tunnel server answers with the greeting as a line of JSON.
Standard library only, because the tunnel server counts toward the job's memory.
"""

import re
from typing import TypedDict

PATH = "/v1/jobs/{job}/tunnels/{service}"
SSH, JUPYTER = "ssh", "jupyter"
"""The services with a name. Any other is the number of a TCP port on the node's loopback interface."""
NO_SERVER, STARTING = 0x464C01, 0x464C02
"""flurmd's return codes if the job needs a step with a tunnel server, and if it is still starting."""
PROCEED = b"\n"
MAX_REQUEST_BYTES, MAX_GREETING_BYTES, CHUNK_BYTES = 4 << 10, 16 << 10, 128 << 10
START_TIMEOUT_S = 120.0
"""How long the tunnel server, and then the service, may take to start."""
PUBLIC_KEY = re.compile(r"ssh-ed25519 [A-Za-z0-9+/]{68}")
STEP_COMMAND = "/dev/null/flurm-tunnel-server"
"""The command of a step for which flurmd runs the tunnel server."""
IDLE_COMMENT = "Ended by flurm dev --idle: "
"""The start of the comment of a job that has ended itself."""
_DEV_SCRIPT = """#!/bin/sh
# flurm dev: idle_s={}
echo "flurm dev needs a current flurmd on node $SLURMD_NODENAME, which runs slurmd or an older release" >&2
exit 1
"""
_DEV_PATTERN = re.compile(rb"#!/bin/sh\n# flurm dev: idle_s=([0-9]{1,9})\n")


class TunnelRequest(TypedDict):
    """The service to reach. `key` is the public key that sshd is to accept."""

    service: str
    key: str


class Greeting(TypedDict, total=False):
    """The tunnel server's answer: an error, or what the client needs to use the service."""

    error: str
    host_key: str
    terminal_problem: str
    token: str


def is_service(text: str) -> bool:
    """Return whether a text names a service or a port."""
    return text in (SSH, JUPYTER) or (bool(re.fullmatch("[1-9][0-9]{0,4}", text)) and int(text) < 65536)


def dev_script(idle_s: int) -> str:
    """Return the batch script of `flurm dev`. flurmd runs the tunnel server in its place."""
    return _DEV_SCRIPT.format(idle_s)


def parse_dev_script(script: bytes) -> int | None:
    """Return the idle timeout in the script of `flurm dev`, which is 0 for none, or None for any other script."""
    return int(match[1]) if (match := _DEV_PATTERN.match(script)) else None
