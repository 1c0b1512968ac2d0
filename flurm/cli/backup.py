"""`flurm backup`: the cluster's state in one file, and back."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import click

from flurm.accounting.books import Books
from flurm.accounting.errors import Away
from flurm.cli.common import NotRunning, alone, ask, evaluate, json_option, read_config
from flurm.cli.daemons.daemon import DaemonError, User, keep_files_from_others
from flurm.cli.main import config_option
from flurm.config import Config
from flurm.config.nearby import site_without_state
from flurm.storage import backup, trusted_paths
from flurm.storage.errors import StateDirHeld, StorageError
from flurm.storage.files import replacing

CREATE_TIMEOUT_S = 6 * 3600.0
"""Each million jobs of the history takes minutes."""
KNOCK_S = 2.0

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
    try:
        backup.check_replaceable(target)
    except StorageError as error:
        raise click.ClickException(str(error)) from error
    for directory in (target.parent, Path(config.state_dir)):
        backup.remove_abandoned(directory)
    if _runs(config):
        write = _written_by_controller if _is_in_reach(config, target.parent) else _fetched
        _show(write(config, target), "written", as_json)
        return
    try:
        manifest = backup.create_from(Path(config.state_dir), target, config.cluster_name, _history(config))
    except StateDirHeld as error:
        who = f"process {error.pid} on {error.host}" if error.pid else "another process"
        raise click.ClickException(
            f"{who} has locked {config.state_dir} but does not respond here; the controller may be starting or "
            "stopping. Try again shortly on that host"
        ) from error
    except (StorageError, Away, DaemonError) as error:
        raise click.ClickException(str(error)) from error
    _show({"file": str(target), **manifest.summary()}, "written", as_json)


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
    _show({"file": str(file), **manifest.summary()}, "intact", as_json)


@command.command("restore")
@config_option
@json_option
@click.option(
    "--force", is_flag=True, help="Replace existing state. It is moved to `replaced-TIME` in the state directory."
)
@click.option(
    "--hold",
    is_flag=True,
    help="Hold the restored jobs. Otherwise, jobs that finished after the backup was taken run again.",
)
@file_argument
def restore(config_path: Path | None, as_json: bool, force: bool, hold: bool, file: Path) -> None:
    """Restore a backup into this controller's state directory.

    Stop all controllers first. The backup is verified before anything is changed, and existing state is only replaced
    with --force. The restored controller starts as the cluster's only member; add the others with `flurm cluster add`.

    \b
    Example:
      flurm backup restore --hold flurm.tar.gz
    """
    config = read_config(config_path)
    keep_files_from_others()
    try:
        sites = site_without_state(config) if config_path is None else None
        with contextlib.nullcontext(file) if sites is None else _to_read_twice(file) as source:
            if sites is not None and backup.check(source).cluster == sites.cluster_name:
                config = sites
            manifest = backup.restore(source, Path(config.state_dir), force, alone(config), hold=hold)
    except StorageError as error:
        raise click.ClickException(str(error)) from error
    _show({"file": str(file), "state_dir": config.state_dir, **manifest.summary()}, "restored", as_json)
    if config is sites:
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
    if running := ", ".join(_others_running(config)):
        click.echo(
            f"Warning: other controllers are still running: {running}. Stop them before you start this controller. "
            "Otherwise they continue as a second cluster with the old state, and nodes accept commands from both.",
            err=True,
        )
    if not as_json:
        click.echo(
            "Start this controller. Then, on each other controller, delete raft, snapshots and blobs from the state "
            "directory, start it with `raft_bootstrap = false`, and add it with `flurm cluster add`."
        )


@contextlib.contextmanager
def _to_read_twice(file: Path) -> Iterator[Path]:
    """The file, or a copy of what comes through a pipe."""
    if not file.is_fifo():
        yield file
        return
    with file.open("rb") as pipe, tempfile.NamedTemporaryFile(prefix="flurm-piped-backup-") as copy:
        shutil.copyfileobj(pipe, copy)
        copy.flush()
        yield Path(copy.name)


def _others_running(config: Config) -> Iterator[str]:
    """The further controllers at whose raft_port somebody listens."""
    for name, address in sorted(config.members().items()):
        host, _, port = address.rpartition(":")
        if name != config.member_name:
            with contextlib.suppress(OSError), socket.create_connection((host.strip("[]"), int(port)), KNOCK_S):
                yield name


def _is_in_reach(config: Config, directory: Path) -> bool:
    """Whether the controller can write there: as a service it is another user, and has a /tmp of its own."""
    found = directory.stat()
    answer = evaluate(config, f"backup.writes_to({str(directory)!r}, {found.st_dev}, {found.st_ino})", json=True)
    return bool(answer["error"] or answer["value"])  # one of the first release cannot tell


def _written_by_controller(config: Config, target: Path) -> dict[str, object]:
    answer = evaluate(config, f"backup.create({str(target)!r})", timeout_s=CREATE_TIMEOUT_S, json=True)
    if answer["error"]:
        raise click.ClickException(answer["error"])
    facts: dict[str, object] = answer["value"]
    return facts


def _fetched(config: Config, target: Path) -> dict[str, object]:
    """The controller writes it into its state directory, from where this process takes it."""
    on_the_way = backup.on_its_way(Path(config.state_dir))
    try:
        with replacing(target) as copy:
            facts = _written_by_controller(config, on_the_way)
            with os.fdopen(trusted_paths.open_file(on_the_way, os.O_RDONLY), "rb") as made:
                shutil.copyfileobj(made, copy)
    except StorageError as error:
        raise click.ClickException(str(error)) from error
    finally:
        on_the_way.unlink(missing_ok=True)
    return facts | {"file": str(target)}


def _history(config: Config) -> Iterator[bytes]:
    """That of a controller which is stopped. Its files are read and made as their owner."""

    def bring(*_: object) -> None:
        raise Away(
            "this controller's accounting history is incomplete: start the controller so that it catches up, or take "
            f"the backup on another controller. If the others are lost, move {books.directory} away during the "
            "backup, and move it back before you restore here"
        )

    owner = User(str(Path(config.state_dir).stat().st_uid), "state directory owner")
    with owner.at_work():
        books = Books(Path(config.state_dir), config.accounting_url)
        books.bring = bring if len(config.all_controllers) > 1 else books.bring
        if books.is_rebuilding:
            bring()
        yield from books.pages() if books.directory.exists() else ()
        books.close()


def _runs(config: Config) -> bool:
    try:
        ask(config, "/api/status")
    except NotRunning as error:
        return error.is_there
    return True


def _show(facts: dict[str, object], done: str, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps(facts, indent=2))
        return
    click.echo(f"{facts['file']}: {done}")
    click.echo(
        f"cluster   {facts['cluster']}, Raft index {facts['index']}, term {facts['term']}, created {facts['created']}"
    )
    click.echo(f"contains  {facts['jobs']} jobs, {facts['nodes']} nodes, {facts['blobs']} scripts and environments")
    click.echo(f"version   {facts['version']}")
    if missing := facts["missing"]:
        assert isinstance(missing, list | tuple)
        click.echo(
            f"missing   {len(missing)} scripts or environments could not be read: their jobs cannot start", err=True
        )
