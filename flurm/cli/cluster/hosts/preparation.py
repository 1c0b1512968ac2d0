"""The changes that make a host ready for users' scripts, and their reversal.

There are three: Slurm's command names on the PATH, the cluster's host names in /etc/hosts, and a logind setting. A
change that fails is a warning, because the cluster works without it. Each new file is recorded before it is created.
"""

import contextlib
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import click

from flurm.app import etc_hosts, host_changes, launchers
from flurm.app.host_changes import HostChanges
from flurm.app.host_names import HOSTS_FILE, remove_names, write_names
from flurm.app.host_sync import POLL_JITTER, fetch_update
from flurm.app.launchers import COMMAND_DIRECTORY
from flurm.cli.cluster.hosts import installation
from flurm.config import Config
from flurm.net.rpc import UnreachableError
from flurm.util import atomic_write
from flurm.util.os_errors import format_os_error

POLL_DURATION_S, MAX_NAME_DELAY_S = 0.2, 8.0
LOGIND_FILE = Path("/etc/systemd/logind.conf.d/90-flurm.conf")
LOGIND_TEXT = """\
# Installed by FLURM. Otherwise a user's logout would delete the shared memory of their running jobs.
[Login]
RemoveIPC=no
"""

no_changes_option = click.option(
    "--no-host-changes",
    is_flag=True,
    help="Leave /etc/hosts, /usr/local/bin and logind's settings alone, now and later.",
)


def choose(config: Config, *, is_enabled: bool) -> None:
    """Record the choice for a host that is about to start its daemon for the first time."""
    if os.geteuid() == 0:
        record = host_changes.read(config.state_dir)
        host_changes.write(config.state_dir, HostChanges(is_enabled, record.created if record else ()))


def finish(config: Config, no_host_changes: bool) -> None:
    """End `flurm init` or `flurm join`. Without the option, a host keeps its earlier choice, or its lack of one."""
    if no_host_changes:
        settle(config, is_enabled=False)
    else:
        prepare(config)


def await_other_hosts(config: Config, joined_s: float) -> None:
    """Wait until the other hosts have had time to poll for this one's name, unless the cluster is too large for that.

    `joined_s` is on the monotonic clock.
    """
    with contextlib.suppress(UnreachableError):
        _, update = fetch_update(config, [(entry.host, entry.port) for entry in config.controllers])
        if (delay_s := update.interval_s * (1 + POLL_JITTER) + POLL_DURATION_S) <= MAX_NAME_DELAY_S:
            time.sleep(max(0.0, joined_s + delay_s - time.monotonic()))


def settle(config: Config, *, is_enabled: bool) -> None:
    """Record a new choice for a host that has joined, and make or undo the changes accordingly."""
    choose(config, is_enabled=is_enabled)
    (prepare if is_enabled else undo)(config)


def prepare(config: Config) -> None:
    """Make and list the changes that are enabled on this host. Repeating it is harmless."""
    if os.geteuid() != 0 or not host_changes.is_enabled(config.state_dir):
        return
    click.echo("Changes to this host (`flurm prepare-host --undo` and `flurm leave` undo them):")
    steps: dict[str, Callable[[Config], Iterator[str]]] = {
        "install Slurm's commands": _install_commands,
        f"add the cluster's hosts to {HOSTS_FILE}": _add_names,
        "set RemoveIPC=no for logind": _keep_shared_memory,
    }
    for action, step in steps.items():
        try:
            for change in step(config):
                click.echo(f"  {change}")
        except OSError as error:
            _warn(f"cannot {action}: {format_os_error(error)}. Correct that, and run `flurm prepare-host`")


def undo(config: Config) -> None:
    """Reverse and list the changes, and record that none may be made. Raises OSError or StorageError."""
    if os.geteuid() != 0 or (record := host_changes.read(config.state_dir)) is None:
        return
    host_changes.write(config.state_dir, HostChanges(False, record.created))
    if remove_names(config):
        click.echo(f"Restored {HOSTS_FILE}.")
    removed = [path for path in map(Path, reversed(record.created)) if _remove(path)]
    if LOGIND_FILE in removed:
        _reload_logind()
        click.echo(f"Removed {LOGIND_FILE}.")
    if commands := [path.name for path in reversed(removed) if path.parent == COMMAND_DIRECTORY]:
        click.echo(f"Removed from {COMMAND_DIRECTORY}: {', '.join(commands)}.")
    host_changes.write(config.state_dir, HostChanges(False))


def _install_commands(config: Config) -> Iterator[str]:
    directories = [*launchers.SYSTEM_DIRECTORIES, *(entry for entry in os.get_exec_path() if entry.startswith("/"))]
    created = (host_changes.read(config.state_dir) or HostChanges(True)).created
    paths = (COMMAND_DIRECTORY / name for name in launchers.missing_commands(directories))
    # FLURM's own programs are rewritten, because Python may have moved. Those of `flurm install-links` are not its own.
    names = [path.name for path in paths if not os.path.lexists(path) or (str(path) in created and _is_ours(path))]
    if not names:
        return
    if problem := installation.find_problem():
        _warn(
            f"sbatch, srun and the other commands were not put on the PATH, where root would run them: {problem}. To "
            f"get them, {installation.ADVICE} prepare-host"
        )
        return
    for name in names:
        _create(config, COMMAND_DIRECTORY / name, launchers.client_program(name, "-EPXutf8"), 0o755)
    yield f"{COMMAND_DIRECTORY}: added {', '.join(names)}"
    if directory := installation.find_private_directory():
        _warn(
            f"only root can run these commands and jobs with a snapshot, because they need {directory}; "
            f"{installation.ADVICE} prepare-host"
        )


def _add_names(config: Config) -> Iterator[str]:
    with contextlib.suppress(UnreachableError):  # The daemon adds the names once it reaches a leader.
        _, update = fetch_update(config, [(entry.host, entry.port) for entry in config.controllers], with_hosts=True)
        if update.hosts_digest:
            write_names(config, update.hosts)
    yield f"{HOSTS_FILE}: lists the cluster's hosts, this one at its cluster address; the daemon keeps it current"
    if config.host_role == "node" and not etc_hosts.is_publishable(name := config.slurmd.node_name):
        _warn(f"other hosts do not add {name} to {HOSTS_FILE}, because the name has a dot or is reserved; it needs DNS")


def _keep_shared_memory(config: Config) -> Iterator[str]:
    if not (config.host_role == "node" or config.embedded_node) or not LOGIND_FILE.parent.parent.is_dir():
        return
    if os.path.lexists(LOGIND_FILE) and not _is_ours(LOGIND_FILE):
        _warn(f"{LOGIND_FILE} was written by hand; make sure that it sets RemoveIPC=no")
        return
    _create(config, LOGIND_FILE, LOGIND_TEXT, 0o644)
    _reload_logind()
    yield f"{LOGIND_FILE}: sets RemoveIPC=no, so that a logout leaves the shared memory of jobs alone"


def _reload_logind() -> None:
    """Make a running logind reread its settings, which keeps all sessions. A stopped one reads them when it starts."""
    if Path("/run/systemd/system").is_dir():
        argv = ["systemctl", "kill", "--signal=HUP", "systemd-logind"]
        subprocess.run(argv, capture_output=True, check=False)


def _create(config: Config, path: Path, content: str | bytes, mode: int) -> None:
    record = host_changes.read(config.state_dir) or HostChanges(True)
    new = [*(str(parent) for parent in reversed(path.parents) if not parent.exists()), str(path)]
    if (created := tuple(dict.fromkeys([*record.created, *new]))) != record.created:
        host_changes.write(config.state_dir, HostChanges(True, created))
    path.parent.mkdir(parents=True, exist_ok=True)
    atomic_write.replace_file(path, os.fsencode(content), mode)


def _is_ours(path: Path) -> bool:
    """Return whether a file is still the one that FLURM wrote, and not an administrator's replacement."""
    if path.is_symlink() or not path.is_file():
        return False
    return path.read_bytes() == LOGIND_TEXT.encode() if path == LOGIND_FILE else not launchers.is_foreign_program(path)


def _remove(path: Path) -> bool:
    if _is_ours(path):
        path.unlink()
    elif path.is_dir() and not path.is_symlink() and not any(path.iterdir()):
        path.rmdir()
    else:
        return False
    return True


def _warn(text: str) -> None:
    click.echo(f"Warning: {text}.", err=True)
