"""`flurm upgrade --cluster PACKAGE`: hand a package to the controllers, and watch the hosts upgrade themselves."""

import base64
import hashlib
import re
import time
from pathlib import Path

import click

from flurm.cli.common import ControlPermissionError
from flurm.cli.control import ask
from flurm.config import Config
from flurm.console.formatting import format_value
from flurm.util.os_errors import format_os_error
from protocol import admin_requests as admin
from protocol.admin_requests import RolloutStatus

CHUNK_BYTES, MAX_PACKAGE_BYTES = 1 << 20, 128 << 20
POLL_S = 0.5
SILENCE_TIMEOUT_S = 300.0
"""How long the controller may fail to answer. It restarts once or twice."""
_CONTINUES = "the upgrade continues without this command; see `flurm versions --cluster`"


def upgrade(config: Config, package: Path, timeout_s: float) -> None:
    """Upgrade all hosts to a wheel or sdist, and print the progress. Raises ClickException."""
    content = _read_package(package)
    parts = (content[start : start + CHUNK_BYTES] for start in range(0, len(content), CHUNK_BYTES))
    chunks = [ask(config, admin.StorePackageChunk(base64.b64encode(part).decode())) for part in parts]
    rollout_id = ask(config, admin.StartRollout(package.name, hashlib.sha256(content).hexdigest(), chunks, timeout_s))
    status = _watch(config, rollout_id)
    if status["undoes"]:
        cause = f"failed on {status['failure']}" if status["failure"] else "was cancelled"
        raise click.ClickException(f"the upgrade {cause}\n{_summarize(status)}")
    click.echo(_summarize(status))


def roll_back(config: Config) -> bool:
    """Undo the latest upgrade on all hosts. Return False if it did not use a package. Raises ClickException."""
    if rollout_id := ask(config, admin.UndoRollout()):
        status = _watch(config, rollout_id)
        if any(row["error"] for row in status["hosts"]):
            raise click.ClickException(_summarize(status))
        click.echo(_summarize(status))
    return bool(rollout_id)


def format_status(status: RolloutStatus) -> str:
    """Format the output of `flurm versions --cluster`."""
    return f"{format_value(status['hosts'])}\n{_summarize(status) if status['is_done'] else _describe_goal(status)}"


def _read_package(path: Path) -> bytes:
    if not re.fullmatch(admin.PACKAGE_NAME, path.name):
        raise click.ClickException(
            f"{path} is not named like a wheel or source distribution of FLURM; keep the name that `make dist` gave it"
        )
    try:
        with path.open("rb") as file:
            content = file.read(MAX_PACKAGE_BYTES + 1)
    except OSError as error:
        raise click.ClickException(format_os_error(error)) from error
    if len(content) > MAX_PACKAGE_BYTES:
        raise click.ClickException(f"{path} is larger than {MAX_PACKAGE_BYTES >> 20} MiB")
    return content


def _watch(config: Config, rollout_id: str) -> RolloutStatus:
    """Print each change until a rollout, or the rollback that replaces it, is done."""
    shown: set[tuple[str, str]] = set()
    try:
        while True:
            status = _await_status(config, rollout_id)
            rows = (row for row in status["hosts"] if row["state"] != "not seen")
            for line in (_describe_goal(status), *(f"{row['host']}: {row['state']}" for row in rows)):
                if (status["id"], line) not in shown:
                    shown.add((status["id"], line))
                    click.echo(line)
            if status["is_done"]:
                return status
    except KeyboardInterrupt:
        click.echo(f"interrupted: {_CONTINUES}", err=True)
        raise


def _await_status(config: Config, rollout_id: str) -> RolloutStatus:
    """Return the status once the controller, which may be restarting or behind the leader, knows the rollout."""
    deadline_s, problem = time.monotonic() + SILENCE_TIMEOUT_S, "another upgrade has started"
    while time.monotonic() < deadline_s:
        time.sleep(POLL_S)
        try:
            if (status := ask(config, admin.GetRolloutStatus()))["id"].startswith(rollout_id):
                return status
        except ControlPermissionError:
            raise
        except click.ClickException as error:
            problem = error.message
    raise click.ClickException(f"{problem}; {_CONTINUES}")


def _describe_goal(status: RolloutStatus) -> str:
    return f"Rolling back from {status['undoes']}" if status["undoes"] else f"Upgrading to {status['release']}"


def _summarize(status: RolloutStatus) -> str:
    """Describe the result of a rollout that is done, with each host that does not run the intended release."""
    done = [row["host"] for row in status["hosts"] if row["state"] == "done"]
    release = f"release {status['release']}" if status["release"] else "their previous release"
    lines = [f"{len(done)} of {len(status['hosts'])} hosts run {release}."]
    for row in status["hosts"]:
        if row["state"] != "done":
            lines.append(f"{row['host']}: {row['error'] or 'catches up when it is up'}")
    if status["unmanaged"]:
        lines.append(f"Upgrade these nodes by hand, as they did not use `flurm join`: {', '.join(status['unmanaged'])}")
    return "\n".join(lines)
