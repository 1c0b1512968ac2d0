"""`flurm backup`: create, verify and restore single-file backups of the cluster state."""

import contextlib
import json
import os
import shutil
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import click

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.store import AccountingStore
from flurm.app.client_conf import write_cache
from flurm.cli.common import NotRunningError, control_request, json_option, read_config, single_member_configuration
from flurm.cli.control import ask
from flurm.cli.daemons.daemon import DaemonError, DaemonUser, set_safe_umask
from flurm.cli.group import config_option
from flurm.config import Config
from flurm.config.directories import is_spare
from flurm.config.discovery import find_uninitialized_site
from flurm.config.managed.cache import ClusterConfig
from flurm.portable import trusted_paths
from flurm.storage import backup
from flurm.storage.errors import StateDirLockedError, StorageError
from flurm.storage.files import atomic_writer
from protocol import admin_requests as admin

CONNECT_TIMEOUT_S = 2.0
REBUILD_ADVICE = (
    "Start this controller. Then, on each other controller, delete raft, snapshots and blobs from the state "
    "directory, start it with `raft_bootstrap = false`, and add it with `flurm cluster add`."
)

file_argument = click.argument("file", type=click.Path(dir_okay=False, path_type=Path))


@click.group(name="backup")
def command() -> None:
    """Create, verify and restore backups of the cluster state.

    \b
    Example:
      flurm backup create flurm.tar.gz
    """


@command.command("create")
@config_option
@json_option
@click.argument("file", type=click.Path(dir_okay=False))
def create(config_path: Path | None, as_json: bool, file: str) -> None:
    """Back up the cluster state to FILE, a .tar.gz archive.

    The backup contains jobs with their scripts and environments, nodes, accounts, and the accounting history unless
    that is in an external database. It does not contain configuration files or keys.

    The controller keeps running during the backup. If it is stopped, the command reads its state directory.

    \b
    Example:
      flurm backup create flurm.tar.gz
    """
    if file == "-":
        raise click.UsageError("cannot write a backup to standard output; specify a file")
    if file.endswith("/"):
        raise click.UsageError(f"{file} is a directory; specify a file, such as {file}flurm.tar.gz")
    config, target = read_config(config_path), Path(file).absolute()
    if is_spare(config.state_dir):
        names = ", ".join(controller.name for controller in config.controllers)
        raise click.ClickException(f"this host is a spare, which has no cluster state; run this on one of: {names}")
    try:
        backup.check_replaceable(target)
    except StorageError as error:
        raise click.ClickException(str(error)) from error
    for directory in (target.parent, Path(config.state_dir)):
        backup.remove_abandoned(directory)
    if _is_controller_running(config):
        if _can_controller_write(config, target.parent):
            summary = ask(config, admin.CreateBackup(str(target)))
        else:
            summary = _create_via_state_dir(config, target)
        _print_summary(summary, "written", as_json)
        return
    try:
        manifest = backup.create_offline(
            Path(config.state_dir), target, config.cluster_name, _read_offline_history(config)
        )
    except StateDirLockedError as error:
        lock_holder = f"process {error.pid} on {error.host}" if error.pid else "another process"
        raise click.ClickException(
            f"{lock_holder} has locked {config.state_dir} but does not respond here; the controller may be starting or "
            "stopping. Try again shortly on that host"
        ) from error
    except (StorageError, AccountingUnavailableError, DaemonError) as error:
        raise click.ClickException(str(error)) from error
    _print_summary({"file": str(target), **manifest.summary()}, "written", as_json)


@command.command("check")
@json_option
@file_argument
def check(as_json: bool, file: Path) -> None:
    """Verify a backup and summarize its contents.

    The exit status is 1 if the backup is damaged.

    \b
    Example:
      flurm backup check flurm.tar.gz
    """
    try:
        manifest = backup.check(file)
    except StorageError as error:
        raise click.ClickException(str(error)) from error
    _print_summary({"file": str(file), **manifest.summary()}, "intact", as_json)


@command.command("restore")
@config_option
@json_option
@click.option(
    "--force", is_flag=True, help="Replace existing state. It is moved to `replaced-TIME` in the state directory."
)
@click.option(
    "--hold/--no-hold",
    default=None,
    help="Hold the restored jobs, so that those that finished after the backup was taken do not run again. This is the "
    "default without a slurm.conf.",
)
@file_argument
def restore(config_path: Path | None, as_json: bool, force: bool, hold: bool | None, file: Path) -> None:
    """Restore a backup into this controller's state directory.

    Stop all controllers first. The backup is verified before anything is changed, and existing state is only replaced
    with --force. The restored controller starts as the cluster's only member; add the others with `flurm cluster add`.

    \b
    Example:
      flurm backup restore flurm.tar.gz
    """
    config = read_config(config_path)
    set_safe_umask()
    try:
        site_config = find_uninitialized_site(config) if config_path is None else None
        with contextlib.nullcontext(file) if site_config is None else _rereadable_file(file) as source:
            if site_config is not None and backup.check(source).cluster == site_config.cluster_name:
                config = site_config
            hold = config.slurm_conf is None if hold is None else hold
            manifest = backup.restore(
                source, Path(config.state_dir), force, single_member_configuration(config), hold=hold
            )
        restore_config_cache(config)
    except StorageError as error:
        raise click.ClickException(str(error)) from error
    _print_summary({"file": str(file), "state_dir": config.state_dir, **manifest.summary()}, "restored", as_json)
    if hold and not as_json:
        click.echo("Restored jobs are held. Cancel those that have finished since, and `scontrol release` the rest.")
    if config is site_config:
        click.echo(
            f"The backup was restored to {config.state_dir} for `slurmctld`, because its cluster name matches "
            f"{config.slurm_conf}. If you run this cluster with `flurm start`, restore it again with `--config` and "
            "its flurm.toml (or an empty file).",
            err=True,
        )
    if manifest.cluster != config.cluster_name:
        click.echo(
            f"Warning: this cluster is named {config.cluster_name}, but {file} is a backup of {manifest.cluster}. If "
            "this is the wrong backup, restore the right one before starting the controller, or its jobs will enter "
            "the accounting history.",
            err=True,
        )
    if running := ", ".join(other_running_controllers(config)):
        click.echo(
            f"Warning: other controllers are still running: {running}. Stop them before you start this controller. "
            "Otherwise they continue as a second cluster with the old state, and nodes accept commands from both.",
            err=True,
        )
    if not as_json:
        click.echo(REBUILD_ADVICE)


def restore_config_cache(config: Config) -> None:
    """Make a controller without a slurm.conf start with the restored settings, as the cluster's only member."""
    cluster = backup.read_existing_state(Path(config.state_dir)) if config.slurm_conf is None else None
    if cluster is not None and (cluster.config_history or config.host_role is None):
        latest = next(reversed(cluster.config_history), None)
        write_cache(config.state_dir, ClusterConfig(latest.text, latest.number) if latest else ClusterConfig())


@contextlib.contextmanager
def _rereadable_file(file: Path) -> Iterator[Path]:
    """Yield `file`, or a temporary copy if it is a pipe and can be read only once."""
    if not file.is_fifo():
        yield file
        return
    with file.open("rb") as pipe, tempfile.NamedTemporaryFile(prefix="flurm-piped-backup-") as copy:
        shutil.copyfileobj(pipe, copy)
        copy.flush()
        yield Path(copy.name)


def other_running_controllers(config: Config) -> Iterator[str]:
    """Yield the names of the other controllers whose raft_port accepts connections."""
    for name, address in sorted(config.members().items()):
        host, _, port = address.rpartition(":")
        if name != config.member_name:
            with (
                contextlib.suppress(OSError),
                socket.create_connection((host.strip("[]"), int(port)), CONNECT_TIMEOUT_S),
            ):
                yield name


def _can_controller_write(config: Config, directory: Path) -> bool:
    """Return whether the controller can write to `directory`.

    As a service, the controller runs as another user and has a private /tmp.
    """
    info = directory.stat()
    return ask(config, admin.CheckBackupDirectory(str(directory), info.st_dev, info.st_ino))


def _create_via_state_dir(config: Config, target: Path) -> dict[str, object]:
    """Make the controller write a backup in its state directory, then move it to `target`.

    Return the backup's summary.
    """
    staging_path = backup.temp_backup_path(Path(config.state_dir))
    try:
        with atomic_writer(target) as copy:
            summary = ask(config, admin.CreateBackup(str(staging_path)))
            with os.fdopen(trusted_paths.open_file(staging_path, os.O_RDONLY), "rb") as staged:
                shutil.copyfileobj(staged, copy)
    except StorageError as error:
        raise click.ClickException(str(error)) from error
    finally:
        staging_path.unlink(missing_ok=True)
    return summary | {"file": str(target)}


def _read_offline_history(config: Config) -> Iterator[bytes]:
    """Yield a stopped controller's accounting history, acting as the state directory's owner."""

    def fail_incomplete(*_: object) -> None:
        """Raise AccountingUnavailableError because the local accounting history is incomplete.

        An offline backup cannot fetch the missing history from other controllers.
        """
        raise AccountingUnavailableError(
            "this controller's accounting history is incomplete: start the controller so that it catches up, or take "
            f"the backup on another controller. If the others are lost, move {store.directory} away during the "
            "backup, and move it back before you restore here"
        )

    owner = DaemonUser(str(Path(config.state_dir).stat().st_uid), "state directory owner")
    with owner.impersonate():
        store = AccountingStore(Path(config.state_dir), config.accounting_url)
        store.fill_gap = fail_incomplete if len(config.all_controllers) > 1 else store.fill_gap
        if store.is_rebuilding:
            fail_incomplete()
        yield from store.backup_pages() if store.directory.exists() else ()
        store.close()


def _is_controller_running(config: Config) -> bool:
    """Return whether a controller listens on the control socket, even if it does not respond."""
    try:
        control_request(config, "/api/status")
    except NotRunningError as error:
        return error.is_listening
    return True


def _print_summary(summary: dict[str, object], outcome: str, as_json: bool) -> None:
    """Print a backup's file name, `outcome` (such as "restored") and contents.

    With `as_json`, print only `summary`, as JSON.
    """
    if as_json:
        click.echo(json.dumps(summary, indent=2))
        return
    click.echo(f"{summary['file']}: {outcome}")
    click.echo(
        f"cluster   {summary['cluster']}, Raft index {summary['index']}, term {summary['term']}, created "
        f"{summary['created']}"
    )
    click.echo(
        f"contains  {summary['jobs']} jobs, {summary['nodes']} nodes, {summary['blobs']} scripts and environments"
    )
    click.echo(f"version   {summary['version']}")
    if missing := summary["missing"]:
        assert isinstance(missing, list | tuple)
        click.echo(
            f"missing   {len(missing)} scripts or environments could not be read: their jobs cannot start", err=True
        )
    if missing := summary.get("missing_code"):
        assert isinstance(missing, list | tuple)
        click.echo(f"missing   {len(missing)} code snapshots could not be read: their jobs will fail", err=True)
