"""Measuring a user's uv cache for `flurm clean`, in a process that runs as that user."""

import json
import os
import subprocess
from typing import Any

from flurm.node.login_env import system_variables


def measure_cache(request: dict[str, Any], block_fd: int) -> None:
    """Write the fields of a `protocol.directory_cleanup.UvCache` in JSON. Raises OSError or ValueError."""
    environment = system_variables() | {"HOME": request["home"]} | request["variables"]

    def ask(subcommand: str) -> str:
        result = subprocess.run(
            [request["uv"], "cache", subcommand], cwd="/", env=environment,
            stdin=subprocess.DEVNULL, capture_output=True, timeout=request["time_limit_s"], check=True,
        )  # fmt: skip
        return result.stdout.decode(errors="replace").removesuffix("\n")

    cache: dict[str, object] = {}
    try:
        cache["path"] = ask("dir")
        cache["size"] = int(ask("size"))
    except subprocess.TimeoutExpired, subprocess.CalledProcessError:
        cache["size"] = None
    os.write(block_fd, json.dumps(cache).encode())
