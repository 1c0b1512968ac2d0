"""What the commands share: reading the configuration, and talking to a running controller over its control socket."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import pwd
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from http import HTTPStatus
from pathlib import Path
from typing import Any

import click

from flurm.config import Config, ConfigError, find_file, load
from flurm.config.load import MACHINE_STATE
from flurm.config.nearby import (
    CONTROL_SOCKET,
    is_slurm_conf,
    is_started,
    load_controllers,
    names_its_cluster,
    of_slurmctld,
    others_slurm_conf,
    passed_over,
    starter_of,
    with_system_defaults,
)
from flurm.console.visible import visible
from flurm.os_errors import told
from flurm.portable.sockets import LONGEST_PATH
from flurm.raft.records import Configuration
from flurm.storage.errors import StorageError
from flurm.storage.files import write_atomically

CONTROLLER_LOG = "flurm.log"
"""Where `flurm start` has the controller print, in log_dir."""
STARTING_FD = "FLURM_STARTING_FD"
"""The variable in which `flurm start` tells its controller the descriptor of `starting`."""
STREAM_TIMEOUT_S = 30.0
LONGEST_S = 86400
json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


class _Directory(click.Path):
    """One to write to. The empty word that an unset variable leaves does not mean the current one."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "":
            self.fail("expected a directory, found an empty string", param, ctx)
        return super().convert(value, param, ctx)


DIRECTORY = _Directory(file_okay=False, path_type=Path)


def read_config(path: Path | None, *, to_start: bool = False) -> Config:
    """The configuration, or a clean error on the terminal; `to_start` a controller, never that of a slurmctld."""
    try:
        config = load(path or find_file()) if to_start else load_controllers(path)
    except ConfigError as error:
        raise click.ClickException(config_error_text(error, path)) from error
    if to_start and (sites := of_slurmctld(config)) is not None:
        raise click.ClickException(
            f"the state in {config.state_dir} belongs to cluster {sites.cluster_name}, which is configured in "
            f"{sites.slurm_conf}: start it with `slurmctld`, or set slurm_conf to that file in {config.source}"
        )
    if to_start and path is None and (sites := passed_over(config)) is not None:
        raise click.ClickException(
            f"this host has the state of {sites.cluster_name}, the cluster configured in {sites.slurm_conf}: start it "
            "with `slurmctld`. To run a second cluster on this host, pass its flurm.toml with --config"
        )
    return config


def config_error_text(error: ConfigError, path: Path | None) -> str:
    """What is wrong with the configuration at `path`, which may be that it is of the other kind."""
    if path is not None and "not TOML" in error.expected and is_slurm_conf(path):
        return (
            f'{path} is a slurm.conf; this command takes a flurm.toml. Create one with slurm_conf = "{path}" in its '
            "[flurm] table"
        )
    return str(error)


def refuse_root_on_slurm_users_state(config: Config) -> None:
    """What root's controller would write there, SlurmUser's could not read at its next start. Raises ClickException."""
    with contextlib.suppress(OSError, KeyError):
        owner = pwd.getpwuid((Path(config.state_dir) / "raft").stat().st_uid)
        if os.geteuid() == 0 != owner.pw_uid and config.slurm_user in (owner.pw_name, str(owner.pw_uid)):
            raise click.ClickException(
                f"the state in {config.state_dir} belongs to {owner.pw_name}, who could not read files that root "
                f"creates there: start the controller as {owner.pw_name}, or through its service (`systemctl start "
                "flurm`)"
            )


class _Seconds(click.ParamType):
    name = "seconds"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        with contextlib.suppress(ValueError):
            if 0 < (seconds := float(value)) <= LONGEST_S:
                return seconds
        raise click.BadParameter(f"expected seconds, above 0 and at most {LONGEST_S}, found {value!r}", ctx, param)


SECONDS = _Seconds()
"""The type of options that say how long."""


class NotRunning(click.ClickException):
    """No controller answers on the control socket; the text says what to do."""

    is_there = False
    """Whether one listens, and gives no answer."""


class NoAnswer(NotRunning):
    """Somebody listens on the control socket, and gives no answer."""

    is_there = True


class NoSocket(NotRunning):
    """A process has the state directory, and nobody listens there."""


class NoControlAccess(click.ClickException):
    """The user's cluster has no control socket that this user can reach. Slurm RPCs may still work."""


class RunsElsewhere(NotRunning, NoControlAccess):
    """The user's cluster is run by another user or on another host."""


class NotYours(NoControlAccess):
    """The control socket belongs to another user."""


class _UnixConnection(http.client.HTTPConnection):
    """HTTP over the control socket. Connecting raises NotYours where only others may."""

    def __init__(self, path: Path, timeout_s: float) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        try:
            self.sock.connect(str(self._path))
        except PermissionError as error:
            raise NotYours(
                f"permission denied on the control socket {self._path}: run this command as root or as the "
                "controller's user"
            ) from error


def ask(
    config: Config,
    path: str,
    *,
    method: str = "GET",
    body: dict[str, Any] | None = None,
    timeout_s: float = 10.0,
    door: Path | None = None,
) -> Any:
    """Ask the running controller, on the control socket unless `door` is another; a body goes as JSON.

    Raises NotRunning, NotYours: errors for the terminal.
    """
    connection = _UnixConnection(door or Path(config.state_dir) / CONTROL_SOCKET, timeout_s)
    try:
        connection.request(method, path, json.dumps(body) if body is not None else None)
        answer = connection.getresponse()
        said = json.loads(answer.read())
    except (OSError, http.client.HTTPException, ValueError) as error:
        raise _unanswered(config, error) from error
    finally:
        connection.close()
    if answer.status == HTTPStatus.FORBIDDEN:
        raise NotYours(said["error"])
    return said


def stream(config: Config, path: str) -> Iterator[str]:
    """Lines from the running controller as they come. Raises NotRunning, ClickException for an error it tells."""
    connection = _UnixConnection(Path(config.state_dir) / CONTROL_SOCKET, STREAM_TIMEOUT_S)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        if answer.status != 200:
            is_json = "json" in answer.getheader("content-type", "")
            raise click.ClickException(
                json.loads(answer.read())["error"] if is_json else "the controller could not find the requested process"
            )
        while line := answer.readline():
            yield line.decode().rstrip("\n")
    except (OSError, http.client.HTTPException) as error:
        raise _unanswered(config, error) from error
    finally:
        connection.close()


def _unanswered(config: Config, error: Exception) -> NotRunning:
    """What to say where a request over the control socket had no answer."""
    if isinstance(error, TimeoutError):
        return NoAnswer(f"the controller on {config.state_dir} is running, but the request timed out; try again")
    if len(os.fsencode(f"{config.state_dir}/{CONTROL_SOCKET}")) > LONGEST_PATH:
        most = LONGEST_PATH - len(CONTROL_SOCKET) - 1
        return NoAnswer(
            f"state_dir = {config.state_dir}: the path is too long for the control socket; use at most {most} bytes"
        )
    if not isinstance(error, FileNotFoundError | NotADirectoryError | ConnectionRefusedError):
        why = told(error) if isinstance(error, OSError) else error
        return NoAnswer(f"the request to the controller on {config.state_dir} failed: {why}")
    if pid := _holder_of(config):
        return NoSocket(
            f"process {pid} has locked {config.state_dir} but has no control socket; the controller is probably "
            f"starting or stopping. If this persists, the socket was deleted: run `kill {pid}`, then "
            f"`{starter_of(config)}`. Running jobs are not affected"
        )
    if host := started_elsewhere(config):
        return NotRunning(
            f"the controller on {config.state_dir} was started on {host}; run this command on that host. If the "
            f"controller is no longer running, start it with `{starter_of(config)}`"
        )
    if _is_roots(config):
        return RunsElsewhere(
            f"this command requires root, because root runs this machine's cluster ({MACHINE_STATE}) and you have no "
            f"controller of your own ({config.state_dir}). All users can run `flurm status`, `flurm queue` and the "
            "other job commands"
        )
    if slurm_conf := others_slurm_conf(config):
        return RunsElsewhere(
            f"no controller is running on {config.state_dir}. To administer the cluster in {slurm_conf}, run this "
            "command on a controller host as root or SlurmUser. All users can run `flurm queue` and the other job "
            "commands. `flurm start` would create a separate personal cluster and send your jobs there"
        )
    is_remote = config.own_address is None and not os.access(f"{config.state_dir}/raft", os.F_OK)
    return (RunsElsewhere if config.controllers and is_remote else NotRunning)(
        f"no controller is running on {config.state_dir}; start one with `{starter_of(config)}` (or pass the --config "
        "of a running controller)"
    )


def started_elsewhere(config: Config) -> str | None:
    """The other host on which a controller was started and not stopped, as a home that login nodes share shows it."""
    from flurm.storage.lock import last_host

    host = last_host(Path(config.state_dir)) if is_started(config.state_dir) else None
    return host if host != socket.gethostname() else None


def _holder_of(config: Config) -> int | None:
    from flurm.storage.lock import holder_here

    return holder_here(Path(config.state_dir))


def _is_roots(config: Config) -> bool:
    """Whether root runs the cluster of this machine, and the configuration, which names nothing else, is a user's."""
    if config.state_dir == MACHINE_STATE or not is_started(MACHINE_STATE):
        return False
    return not names_its_cluster(config) or with_system_defaults(config).state_dir == MACHINE_STATE


def evaluate(config: Config, source: str, *, timeout_s: float = 10.0, **options: Any) -> dict[str, Any]:
    """Have the running controller evaluate an expression; the answer as `flurm.web.console` gives it.

    Raises NotRunning, NotYours.
    """
    body = {"source": source, "timeout_s": timeout_s, **options}
    answer: dict[str, Any] = ask(config, "/control/eval", method="POST", body=body, timeout_s=timeout_s + 5)
    return answer


def show_result(
    config: Config,
    source: str,
    as_json: bool,
    *,
    timeout_s: float = 10.0,
    show: Callable[[Any], str] | None = None,
    is_typed: bool = False,
) -> None:
    """Print what an expression gives, by `show` where people read it. Raises ClickException (exit status 1) where it
    fails. `is_typed`: the expression is the user's own."""
    answer = evaluate(config, source, timeout_s=timeout_s, json=as_json or show is not None)
    if answer.get("printed"):
        click.echo(answer["printed"], nl=False)
    if error := answer["error"]:
        if not is_typed and error.startswith(("NameError", "AttributeError")):
            error = (
                "the controller does not support this command and may run an older release: see `flurm versions` "
                f"({error})"
            )
        raise click.ClickException(error)
    if as_json:
        click.echo(json.dumps(answer["value"], indent=2))
    elif show is not None:
        click.echo(show(answer["value"]))
    elif answer["text"]:
        click.echo(answer["text"])


def in_own_zone(stamp: str, layout: str = "%Y-%m-%dT%H:%M:%S") -> str:
    """A time that the controller has told, by the clocks here. One without an offset, or a word, stays as it is."""
    try:
        return datetime.fromisoformat(stamp).astimezone().strftime(layout)
    except ValueError:
        return stamp


def write_whole(path: Path, text: str) -> None:
    """Write a file that all may read, or leave what was there. Raises ClickException."""
    try:
        write_atomically(path.resolve(), [text.encode()], 0o666, sync_name=False)
    except StorageError as error:
        raise click.ClickException(str(error)) from error


def columns(rows: Sequence[Mapping[str, object]]) -> str:
    """Rows of named values as columns with a heading; what a row does not have is "-". No rows: no text."""
    fullest_first = sorted(rows, key=len, reverse=True)
    names = list(dict.fromkeys(name for row in fullest_first for name in row))
    table = [[name.replace("_", " ").upper() for name in names]]
    table += [["-" if row.get(name) in (None, "") else visible(str(row[name])) for name in names] for row in rows]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    return "\n".join("  ".join(map(str.ljust, line, widths)).rstrip() for line in table) if rows else ""


def alone(config: Config) -> Configuration | None:
    """This controller as a cluster of one; None where the configuration file names no others, and it is one anyway."""
    own = config.member_name
    if len(config.controllers) < 2:
        return None
    return Configuration(voters=(own,), addresses={own: config.members().get(own, "")})
