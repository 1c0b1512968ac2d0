"""The files that make a host part of a cluster, and their removal after a failed command or `flurm leave`."""

import contextlib
import os
import shlex
import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import click

from flurm.app.host_certificate import OLD_AUTHORITIES_FILE
from flurm.app.host_changes import LOCK_FILE, RECORD_FILE
from flurm.app.spare_host import FORMER_STATE
from flurm.cli.daemons.daemon import set_safe_umask
from flurm.client.errors import RpcError
from flurm.config import Config, ConfigError, load
from flurm.config.auth import JWT_KEY_FILE
from flurm.config.directories import SPARE_FILE, has_controller_state
from flurm.config.discovery import CLIENT_CONF
from flurm.config.drop_in import SYSTEM_SLURM_CONF
from flurm.config.jwt_key import ORIGIN_SUFFIX
from flurm.config.key_file import NEXT_SUFFIX
from flurm.config.load import SYSTEM_CONFIG_FILES
from flurm.config.local_host import TOKEN_NODE_FILE
from flurm.config.managed.cache import CACHE_FILE
from flurm.config.munge_key import KEY_FILE_NAME
from flurm.config.toml_source import TomlSource
from flurm.controller.join.client import JoinError
from flurm.controller.join.credential import CREDENTIAL_FILE
from flurm.controller.join.tokens import STANDALONE_TLS_DIRECTORY, InvalidJoinTokenError
from flurm.net.transport import AUTHORITIES_FILE, HOST_IDENTITY_FILE, ROTATION_FILE
from flurm.portable import IS_LINUX, trusted_paths
from flurm.storage import owner_lock
from flurm.storage.errors import StorageError
from flurm.storage.files import write_atomically
from flurm.tls.files import CA, CA_KEY, CERTIFICATE, KEY, PREVIOUS_IDENTITY, CertificateError
from flurm.util.os_errors import format_os_error

host_config_option = click.option(
    "--config",
    "config_path",
    type=click.Path(dir_okay=False, path_type=Path),
    envvar="FLURM_CONF",
    help="This host's flurm.toml (default: $FLURM_CONF, then /etc/flurm/flurm.toml).",
)


@contextlib.contextmanager
def changing_host(config_path: Path | None, *, is_joining: bool = False) -> Iterator[tuple[Path, Config]]:
    """Yield the path of the host's flurm.toml and its present configuration, to one command at a time.

    Expected errors in the block become ClickException. SIGTERM and SIGHUP act like Ctrl-C, so that changes are undone.
    """
    if not IS_LINUX:
        raise click.ClickException("a cluster of several hosts requires Linux; on this system, use `flurm start`")
    if config_path is None and os.geteuid() != 0:
        raise click.ClickException(
            "run this command as root. To build or convert a personal cluster instead, which serves only you, set "
            "FLURM_CONF to the path of this host's flurm.toml, which need not exist yet"
        )
    set_safe_umask()
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    path = Path(config_path or SYSTEM_CONFIG_FILES[0]).absolute()
    try:
        # The file names the directories that root would write and empty, and the process that it would stop.
        if os.geteuid() == 0 and os.path.lexists(path) and (owner := path.lstat().st_uid or path.stat().st_uid):
            raise click.ClickException(f"{path} belongs to uid {owner}; run this command as that user")
        with _locked(path.with_name(f".{path.name}.lock")):
            yield path, _load_host(path, is_joining)
    except (ConfigError, StorageError, CertificateError, InvalidJoinTokenError, JoinError, RpcError) as error:
        raise click.ClickException(str(error)) from error
    except OSError as error:
        raise click.ClickException(format_os_error(error)) from error


def _load_host(path: Path, is_joining: bool) -> Config:
    if not path.exists():
        return load(None)
    # Until the join, the file looks like that of a single machine, but its node's partitions are the cluster's.
    is_new = is_joining and "host_role" not in TomlSource.read(path).table
    return load(path, overrides={"embedded_node": False} if is_new else None)


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    os.close(trusted_paths.make_directory(path.parent))
    try:
        fd = owner_lock.acquire(path)
    except BlockingIOError:
        raise click.ClickException("another `flurm init`, `join` or `leave` is running on this host") from None
    try:
        yield
    finally:
        os.close(fd)


def tls_directory(config: Config) -> Path:
    """Return the directory of a controller's certificates and CA key. Raises ClickException for other file names."""
    directory = Path(config.raft_certificate).parent
    configured = [config.raft_ca, config.raft_certificate, config.raft_key]
    if configured != [str(directory / name) for name in (CA, CERTIFICATE, KEY)]:
        raise click.ClickException(
            f"FLURM manages this controller's certificates; remove raft_ca, raft_certificate and raft_key from "
            f"{config.source}"
        )
    return directory


def _membership_files(path: Path, config: Config) -> list[Path]:
    """Return the files that `init` and `join` write, starting with the one that marks the host as joined."""
    certificates = (
        Path(config.raft_certificate).with_name(name) for name in (CA, CA_KEY, CERTIFICATE, KEY, PREVIOUS_IDENTITY)
    )
    tls_files = OLD_AUTHORITIES_FILE, HOST_IDENTITY_FILE, ROTATION_FILE
    names = CACHE_FILE, CLIENT_CONF, TOKEN_NODE_FILE, KEY_FILE_NAME, JWT_KEY_FILE, f"{STANDALONE_TLS_DIRECTORY}/{KEY}"
    credential = CREDENTIAL_FILE, AUTHORITIES_FILE, KEY_FILE_NAME + NEXT_SUFFIX, JWT_KEY_FILE + ORIGIN_SUFFIX
    return [
        path,
        *(
            Path(config.state_dir, name)
            for name in (*names, *credential, *tls_files, RECORD_FILE, LOCK_FILE, SPARE_FILE)
        ),
        *certificates,
    ]


class SavedFiles:
    """The host's files as they were before a command changed them."""

    def __init__(self, path: Path, config: Config) -> None:
        """Remember the flurm.toml at `path`, the keys and the entries of the state directory, creating the latter."""
        self._config, self._had_state = config, has_controller_state(config)
        os.close(trusted_paths.make_directory(Path(config.state_dir)))
        self._entries = {*Path(config.state_dir).iterdir(), Path(config.log_dir)}
        self._files = {
            file: (file.read_bytes(), file.stat().st_mode & 0o777) if file.exists() else None
            for file in _membership_files(path, config)
        }

    def restore(self) -> None:
        """Put the files back, and delete the state of a controller that had none before. Logs are kept."""
        for file, saved in self._files.items():
            if saved is None:
                file.unlink(missing_ok=True)
            else:
                write_atomically(file, [saved[0]], saved[1])
        for entry in () if self._had_state else set(Path(self._config.state_dir).iterdir()) - self._entries:
            if entry.is_dir() and not entry.is_symlink():
                shutil.rmtree(entry)
            else:
                entry.unlink()


def link_slurm_conf(config: Config) -> None:
    """Make this cluster the default of Slurm's commands, or print how users can select it."""
    link, target = Path(SYSTEM_SLURM_CONF), Path(config.state_dir, CLIENT_CONF)
    if link.resolve() == target.resolve():
        return
    advice = f"Slurm's own commands need SLURM_CONF={target}"
    if os.geteuid() != 0:
        click.echo(advice)
        return
    try:
        link.parent.mkdir(exist_ok=True)
        link.symlink_to(target)
        click.echo(f"Linked {link} to {target}.")
    except FileExistsError:
        fix = f"ln -sb {shlex.quote(str(target))} {link}"
        click.echo(f"Warning: Slurm's own commands still use the old {link}. To replace it, run `{fix}`.", err=True)
    except OSError as error:
        click.echo(f"Warning: cannot create {link}: {error.strerror}. {advice}", err=True)


def remove_membership(path: Path, config: Config) -> Path | None:
    """Delete the host's keys and configuration. Return the directory to which a controller's state was moved."""
    state_dir, link, archive = Path(config.state_dir), Path(SYSTEM_SLURM_CONF), None
    if link.is_symlink() and link.readlink() == state_dir / CLIENT_CONF:
        link.unlink()
    for file in reversed(_membership_files(path, config)):
        file.unlink(missing_ok=True)
    if has_controller_state(config) or (state_dir / FORMER_STATE).exists():
        entries = [entry for entry in state_dir.iterdir() if not (entry.name.startswith("left-") or entry.is_mount())]
        archive = Path(tempfile.mkdtemp(prefix="left-", dir=state_dir))
        for entry in entries:
            entry.rename(archive / entry.name)
    return archive
