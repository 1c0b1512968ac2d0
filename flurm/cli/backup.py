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
    """Save the cluster's state to one file, check such a file, and begin a cluster from it."""


@command.command("create")
@config_option
@json_option
@click.argument("file", type=click.Path(dir_okay=False))
def create(config_path: Path | None, as_json: bool, file: str) -> None:
    """Write the state of the cluster, with scripts and environments of its jobs, to FILE (a .tar.gz).

    The controller goes on meanwhile. Where none is running the state directory is read instead. Accounts are in it, and
    their history unless that is in a database of its own; configuration and keys are not.
    """
    if file == "-":
        raise click.UsageError("a backup does not go to the standard output: name a file, and pass that on")
    if file.endswith("/"):
        raise click.UsageError(f"{file} means a folder: name a file, such as {file}flurm.tar.gz")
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
            f"{who} has {config.state_dir}, and does not answer here, as a controller that is starting or ending: "
            "try again in a moment, on that host"
        ) from error
    except (StorageError, Away, DaemonError) as error:
        raise click.ClickException(str(error)) from error
    _show({"file": str(target), **manifest.summary()}, "written", as_json)


@command.command("check")
@json_option
@file_argument
def check(as_json: bool, file: Path) -> None:
    """Read all of FILE and say what it is a backup of. Exit status 1 where it is damaged."""
    try:
        manifest = backup.check(file)
    except StorageError as error:
        raise click.ClickException(str(error)) from error
    _show({"file": str(file), **manifest.summary()}, "whole", as_json)


@command.command("restore")
@config_option
@json_option
@click.option("--force", is_flag=True, help="Move a state that is there aside, to replaced-<time> in its directory.")
@click.option("--hold", is_flag=True, help="Hold its jobs: without this, those that have ended since run again.")
@file_argument
def restore(config_path: Path | None, as_json: bool, force: bool, hold: bool, file: Path) -> None:
    """Make the state in FILE that of this controller, which must be stopped.

    It begins as a cluster of one. Nothing is touched before all of FILE has been read and found right, and nothing at
    all where a controller is running or the state directory holds a state already.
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
            f"It is in {config.state_dir}, for `slurmctld`: {config.slurm_conf} has a cluster of that name. If it is"
            " one of `flurm start`, restore it again with `--config` and its flurm.toml, or an empty file.",
            err=True,
        )
    if manifest.cluster != config.cluster_name:
        click.echo(
            f"Warning: this is {config.cluster_name}, and {file} is a backup of {manifest.cluster}. If it is the wrong"
            " one, restore the right one before you start the controller, which would take its jobs into the history.",
            err=True,
        )
    if running := ", ".join(_others_running(config)):
        click.echo(
            f"Warning: still running: {running}. Stop each before you start this controller: with their old state they"
            " go on as a second cluster, and nodes obey both.",
            err=True,
        )
    if not as_json:
        click.echo(
            "Start the controller. Then, for each other one: delete raft, snapshots and blobs in its state directory,"
            " start it with `raft_bootstrap = false`, and `flurm cluster add` it."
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
            "this controller misses a part of the history: start it, or take the backup on another. Where the others "
            f"are lost, move {books.directory} away for the backup, and back before you restore that here"
        )

    owner = User(str(Path(config.state_dir).stat().st_uid), "the state's owner")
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
    click.echo(f"cluster   {facts['cluster']}, entry {facts['index']} of term {facts['term']}, {facts['created']}")
    click.echo(f"holds     {facts['jobs']} jobs, {facts['nodes']} nodes, {facts['blobs']} scripts and environments")
    click.echo(f"version   {facts['version']}")
    if missing := facts["missing"]:
        assert isinstance(missing, list | tuple)
        click.echo(
            f"missing   {len(missing)} scripts or environments could not be read: their jobs cannot start", err=True
        )
