"""Shared helpers of the commands: configuration loading, control socket requests and output."""

import contextlib
import http.client
import json
import os
import pwd
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from http import HTTPStatus
from pathlib import Path
from typing import Any

import click

from flurm.client import caller
from flurm.client.login_selection import selected_login
from flurm.config import Config, ConfigError, find_config_file, load
from flurm.config.discovery import (
    CONTROL_SOCKET,
    controller_start_command,
    find_shadowed_site,
    find_slurmctld_config,
    identifies_cluster,
    is_slurm_conf,
    is_started,
    load_controller_config,
    other_cluster_slurm_conf,
    with_system_defaults,
)
from flurm.config.load import SYSTEM_STATE_DIR
from flurm.config.local_host import is_node_or_login_host
from flurm.portable.sockets import MAX_SOCKET_PATH_BYTES
from flurm.raft.records import Configuration
from flurm.storage.errors import StorageError
from flurm.util.os_errors import format_os_error
from flurm.util.terminal_text import align_columns, sanitize_text
from protocol.job_options import parse_duration_s

CONTROLLER_LOG = "flurm.log"
"""The file in log_dir to which `flurm start` redirects the controller's output."""
STARTING_FD_VARIABLE = "FLURM_STARTING_FD"
"""The environment variable in which `flurm start` passes the startup lock's descriptor to the controller."""
STREAM_TIMEOUT_S = 30.0
MAX_DURATION_S = 86400
json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


class _DirectoryType(click.Path):
    """A click type for an output directory.

    It rejects the empty string that an unset shell variable produces, which would otherwise mean the current directory.
    """

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Convert a directory argument to a path, rejecting the empty string."""
        if value == "":
            self.fail("expected a directory, found an empty string", param, ctx)
        return super().convert(value, param, ctx)


DIRECTORY = _DirectoryType(file_okay=False, path_type=Path)


def read_config(path: Path | None, *, to_start: bool = False) -> Config:
    """Load the configuration, raising ClickException if it is invalid.

    `to_start` means that the caller will start a controller, so a cluster managed through `slurmctld` is rejected.
    """
    try:
        config = load(path or find_config_file()) if to_start else load_controller_config(path)
    except ConfigError as error:
        raise click.ClickException(format_config_error(error, path)) from error
    if to_start and (site_config := find_slurmctld_config(config)) is not None:
        raise click.ClickException(
            f"the state in {config.state_dir} belongs to cluster {site_config.cluster_name}, which is configured in "
            f"{site_config.slurm_conf}: start it with `slurmctld`, or set slurm_conf to that file in {config.source}"
        )
    if to_start and path is None and (site_config := find_shadowed_site(config)) is not None:
        raise click.ClickException(
            f"this host has the state of {site_config.cluster_name}, the cluster configured in "
            f"{site_config.slurm_conf}: start it "
            "with `slurmctld`. To run a second cluster on this host, pass its flurm.toml with --config"
        )
    return config


def format_config_error(error: ConfigError, path: Path | None) -> str:
    """Format a configuration error, with a hint if `path` is a slurm.conf instead of a flurm.toml."""
    if path is not None and "not TOML" in error.expected and is_slurm_conf(path):
        return (
            f'{path} is a slurm.conf; this command takes a flurm.toml. Create one with slurm_conf = "{path}" in its '
            "[flurm] table"
        )
    return str(error)


def refuse_root_on_slurm_users_state(config: Config) -> None:
    """Raise ClickException if root is starting a controller on state that belongs to SlurmUser.

    At its next start, SlurmUser's controller could not read the files that root writes there.
    """
    with contextlib.suppress(OSError, KeyError):
        owner = pwd.getpwuid((Path(config.state_dir) / "raft").stat().st_uid)
        if os.geteuid() == 0 != owner.pw_uid and config.slurm_user in (owner.pw_name, str(owner.pw_uid)):
            raise click.ClickException(
                f"the state in {config.state_dir} belongs to {owner.pw_name}, who could not read files that root "
                f"creates there: start the controller as {owner.pw_name}, or through its service (`systemctl start "
                "flurm`)"
            )


class _SecondsType(click.ParamType):  # type: ignore[type-arg]  # Not generic in click 8.1.
    """A click type for a positive number of seconds, up to one day."""

    name = "seconds"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Parse seconds, raising BadParameter unless they are above 0 and at most one day."""
        with contextlib.suppress(ValueError):
            if 0 < (seconds := float(value)) <= MAX_DURATION_S:
                return seconds
        raise click.BadParameter(f"expected seconds, above 0 and at most {MAX_DURATION_S}, found {value!r}", ctx, param)


SECONDS = _SecondsType()
"""The click type of timeout and duration options."""


def _parse_period_s(ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    if text is not None and not parse_duration_s(text):
        raise click.BadParameter(f"expected a period such as 30d or 12h, found {text!r}", ctx, param)
    if text is None:
        return None
    caller.prepare_long_wait()  # A preview runs a simulation.
    return parse_duration_s(text)


preview_option = click.option(
    "--preview",
    "preview_s",
    metavar="PERIOD",
    callback=_parse_period_s,
    help="Change nothing, but replay the jobs of this period (such as 30d) with and without the change.",
)


class NotRunningError(click.ClickException):
    """No controller responds on the control socket. The message suggests a fix."""

    is_listening = False
    """Whether a controller listens on the socket but does not respond."""


class NoResponseError(NotRunningError):
    """A process listens on the control socket but does not respond."""

    is_listening = True


class NoSocketError(NotRunningError):
    """A process has locked the state directory, but nothing listens on the control socket."""


class NoControlAccessError(click.ClickException):
    """The user's cluster has no control socket that this user can reach. Slurm RPCs may still work."""


class RunsElsewhereError(NotRunningError, NoControlAccessError):
    """The user's cluster is run by another user or on another host."""


class ControlPermissionError(NoControlAccessError):
    """The control socket belongs to another user."""


class _UnixConnection(http.client.HTTPConnection):
    """An HTTP connection over the control socket.

    Connecting raises ControlPermissionError if this user may not use the socket.
    """

    def __init__(self, path: Path, timeout_s: float) -> None:
        """Prepare an HTTP connection to the Unix socket at `path`, without connecting yet."""
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def putrequest(self, method: str, url: str, *args: Any, **kwargs: Any) -> None:
        """Begin a request, after announcing it to `flurm.cli.warm.effects`."""
        sys.audit("flurm.http", method, url, None)
        super().putrequest(method, url, *args, **kwargs)

    def connect(self) -> None:
        """Connect to the controller's Unix socket, raising ControlPermissionError if denied."""
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        try:
            self.sock.connect(str(self._path))
        except PermissionError as error:
            raise ControlPermissionError(
                f"permission denied on the control socket {self._path}: run this command as root or as the "
                "controller's user"
            ) from error


def control_request(
    config: Config,
    path: str,
    *,
    method: str = "GET",
    body: dict[str, Any] | None = None,
    timeout_s: float = 10.0,
    socket_path: Path | None = None,
) -> Any:
    """Send an HTTP request to the running controller and return its decoded JSON response.

    `socket_path` defaults to the control socket. `body` is sent as JSON. Raises NotRunningError,
    ControlPermissionError or ClickException.
    """
    connection = _UnixConnection(socket_path or Path(config.state_dir) / CONTROL_SOCKET, timeout_s)
    try:
        connection.request(method, path, json.dumps(body) if body is not None else None)
        response = connection.getresponse()
        if response.status == HTTPStatus.NOT_FOUND:
            raise click.ClickException(
                "the controller runs an older release that does not know this request: use the `flurm` command of "
                "that release, or upgrade the controller first"
            )
        payload = json.loads(response.read())
    except (OSError, http.client.HTTPException, ValueError) as error:
        raise _diagnose_request_failure(config, error) from error
    finally:
        connection.close()
    if response.status == HTTPStatus.FORBIDDEN:
        raise ControlPermissionError(payload["error"])
    return payload


def stream_lines(config: Config, path: str) -> Iterator[str]:
    """Yield the lines of a streaming response from the control socket as they arrive.

    Raises NotRunningError, or ClickException if the controller returns an error.
    """
    connection = _UnixConnection(Path(config.state_dir) / CONTROL_SOCKET, STREAM_TIMEOUT_S)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status != 200:
            is_json = "json" in response.getheader("content-type", "")
            raise click.ClickException(
                json.loads(response.read())["error"]
                if is_json
                else "the controller could not find the requested process"
            )
        while line := response.readline():
            yield line.decode().rstrip("\n")
    except (OSError, http.client.HTTPException) as error:
        raise _diagnose_request_failure(config, error) from error
    finally:
        connection.close()


def _diagnose_request_failure(config: Config, error: Exception) -> NotRunningError:
    """Return an exception that explains why a control socket request failed and what to do."""
    if isinstance(error, TimeoutError):
        return NoResponseError(f"the controller on {config.state_dir} is running, but the request timed out; try again")
    if len(os.fsencode(f"{config.state_dir}/{CONTROL_SOCKET}")) > MAX_SOCKET_PATH_BYTES:
        max_bytes = MAX_SOCKET_PATH_BYTES - len(CONTROL_SOCKET) - 1
        return NoResponseError(
            f"state_dir = {config.state_dir}: the path is too long for the control socket; use at most "
            f"{max_bytes} bytes"
        )
    if not isinstance(error, FileNotFoundError | NotADirectoryError | ConnectionRefusedError):
        reason = format_os_error(error) if isinstance(error, OSError) else error
        return NoResponseError(f"the request to the controller on {config.state_dir} failed: {reason}")
    if pid := _local_lock_holder(config):
        return NoSocketError(
            f"process {pid} has locked {config.state_dir} but has no control socket; the controller is probably "
            f"starting or stopping. If this persists, the socket was deleted: run `kill {pid}`, then "
            f"`{controller_start_command(config)}`. Running jobs are not affected"
        )
    if host := remote_controller_host(config):
        return NotRunningError(
            f"the controller on {config.state_dir} was started on {host}; run this command on that host. If the "
            f"controller is no longer running, start it with `{controller_start_command(config)}`"
        )
    if _is_cluster_run_by_root(config):
        return RunsElsewhereError(
            f"this command requires root, because root runs this machine's cluster ({SYSTEM_STATE_DIR}) and "
            "you have no "
            f"controller of your own ({config.state_dir}). All users can run `flurm status`, `flurm queue` and the "
            "other job commands"
        )
    slurm_conf = other_cluster_slurm_conf(config)
    if not slurm_conf and is_node_or_login_host(config):
        return RunsElsewhereError(
            "no controller is running here, because this host is a compute node or a login host. Run this command on a "
            "controller; `flurm status`, `flurm doctor` and the job commands work on every host"
        )
    if slurm_conf:
        return RunsElsewhereError(
            f"no controller is running on {config.state_dir}. To administer the cluster in {slurm_conf}, run this "
            "command on a controller host as root or SlurmUser. All users can run `flurm queue` and the other job "
            "commands. `flurm start` would create a separate personal cluster and send your jobs there"
        )
    if name := selected_login():
        return RunsElsewhereError(
            f"no controller is running here, and you are logged in to {name} from outside. Run this command on one of "
            "its controllers; `flurm status` and the job commands work from here"
        )
    is_remote = config.local_controller is None and not os.access(f"{config.state_dir}/raft", os.F_OK)
    return (RunsElsewhereError if config.controllers and is_remote else NotRunningError)(
        f"no controller is running on {config.state_dir}; start one with "
        f"`{controller_start_command(config)}` (or pass the --config "
        "of a running controller)"
    )


def remote_controller_host(config: Config) -> str | None:
    """Return the other host on which this controller was started and not stopped, or None.

    This occurs when the state directory is in a home directory that several login nodes share.
    """
    from flurm.storage.lock import last_host

    host = last_host(Path(config.state_dir)) if is_started(config.state_dir) else None
    return host if host != socket.gethostname() else None


def _local_lock_holder(config: Config) -> int | None:
    """Return the PID of the local process that has locked the state directory, or None."""
    from flurm.storage.lock import local_holder_pid

    return local_holder_pid(Path(config.state_dir))


def _is_cluster_run_by_root(config: Config) -> bool:
    """Return whether root runs this host's cluster and the user's `config` selects no other one."""
    if config.state_dir == SYSTEM_STATE_DIR or not is_started(SYSTEM_STATE_DIR):
        return False
    return not identifies_cluster(config) or with_system_defaults(config).state_dir == SYSTEM_STATE_DIR


def to_local_time(timestamp: str, time_format: str = "%Y-%m-%dT%H:%M:%S") -> str:
    """Format an ISO timestamp in the local time zone.

    A timestamp without an offset is taken as local. Other text is returned unchanged.
    """
    try:
        return datetime.fromisoformat(timestamp).astimezone().strftime(time_format)
    except ValueError:
        return timestamp


def write_public_file(path: Path, text: str) -> None:
    """Atomically write a world-readable file. Raises ClickException on failure."""
    from flurm.storage.files import write_atomically  # Most commands write no file.

    try:
        write_atomically(path.resolve(), [text.encode()], 0o666, sync_name=False)
    except StorageError as error:
        raise click.ClickException(str(error)) from error


def format_table(rows: Sequence[Mapping[str, object]]) -> str:
    """Format rows as aligned columns under a header, with "-" for missing values.

    Return an empty string if there are no rows.
    """
    fullest_first = sorted(rows, key=len, reverse=True)
    names = list(dict.fromkeys(name for row in fullest_first for name in row))
    table = [[name.replace("_", " ").upper() for name in names]]
    table += [["-" if row.get(name) in (None, "") else sanitize_text(str(row[name])) for name in names] for row in rows]
    return align_columns(table) if rows else ""


def single_member_configuration(config: Config) -> Configuration | None:
    """Return a Raft configuration with this controller as its only voter.

    Return None if no other controllers are configured, because that is then the default.
    """
    name = config.member_name
    if len(config.controllers) < 2 and not config.host_role:
        return None
    return Configuration(voters=(name,), addresses={name: config.members().get(name, "")})
