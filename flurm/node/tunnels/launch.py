"""The launch of a step whose task is the tunnel server: the batch step of `flurm dev`, or an added step of any job."""

import contextlib
import json
import os
import socket
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from flurm.node import scratch, spool
from flurm.util.interpreter import needed_library_path, package_environment

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import BatchPlan, SrunPlan

SOCKET = "tunnels"
"""The name of the server's socket in the step's spool directory."""
_BACKLOG = 128


def python_command(module: str, *arguments: str) -> list[str]:
    """Return the command that calls `main` of a module of this package, unaffected by the job's PYTHON* variables."""
    root = str(Path(__file__).resolve().parents[3])
    program = f"import sys; sys.path.insert(0, sys.argv.pop(1)); from {__package__}.{module} import main; main()"
    return [sys.executable, "-I", "-X", "utf8", "-c", program, root, *arguments]


def prepare_dev_step(plan: BatchPlan, idle_s: int) -> None:
    """Make a batch step run the tunnel server instead of its script. It writes no output, so it cannot stall."""
    _add_server(plan, idle_s)
    plan.get("run", {}).pop("stall_timeout_s", None)


def prepare_added_step(plan: SrunPlan, batch_directory: Path) -> None:
    """Make a step run the tunnel server, as the job's script was run. A job without one gets the login environment."""
    plan["login"] = True
    if (batch := spool.read_plan(batch_directory)) is not None and batch["uid"] == plan["uid"]:
        # Without the step's variables, an srun in a session behaves as it does in the script.
        plan["environment"], plan["tasks"][0]["environment"] = batch["environment"], {}
        plan["login"], plan["work_dir"] = batch["login"], batch["work_dir"]
        plan["limits"], plan["umask"] = batch["limits"], batch["umask"]
        if "runtime" in batch.get("image", ()):  # Sessions see the files of the script's container.
            plan["image"] = {"step_directory": str(batch_directory.absolute())}
    plan["argv"] = _add_server(plan, None)


def _add_server(plan: BatchPlan | SrunPlan, idle_s: int | None) -> list[str]:
    plan["scratch"] = directory = plan.get("scratch") or scratch.new_path()
    if libraries := needed_library_path():
        own = plan["environment"].get("LD_LIBRARY_PATH")
        plan["environment"]["LD_LIBRARY_PATH"] = os.pathsep.join(filter(None, (own, *libraries)))
    settings = {
        "job_id": plan["job_id"],
        "node": plan["node"],
        "shell": plan["shell"] or "/bin/sh",
        "directory": directory,
        "idle_s": idle_s,
        "helper_environment": package_environment(),
    }
    plan["tunnel_server"] = python_command("server", json.dumps(settings))
    return plan["tunnel_server"]


def listen() -> int:
    """Create the server's socket in the stepd's directory, and return the descriptor for its stdin. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        Path(SOCKET).unlink()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(SOCKET)
        Path(SOCKET).chmod(0o600)
        listener.listen(_BACKLOG)
        return listener.detach()
