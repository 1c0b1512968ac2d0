"""What must exist before the controller's tree, made of its configuration.

Where something is wrong each function says so in words for people.
"""

from __future__ import annotations

import difflib
import errno
import os
from pathlib import Path

from actors.environment import ControllerEnvironment, ControllerSystem
from actors.net import job_submit
from actors.net.descriptors import FEWEST, are_too_few, make_room
from actors.net.joining.door import JoinDoor, own_files
from actors.net.listener import Listener
from actors.net.peers.identity import Tls
from actors.net.reception import Reception
from actors.net.replays import SharedReplayCache
from actors.programs import buffers
from actors.sched_plugin import BUILT_IN, installed
from actors.tracing.export import Export
from flurm.bridge import configure
from flurm.bridge.users import ids_of
from flurm.config import Config, ConfigError, authority_of, munge_key_path
from flurm.config.addresses import uses_ipv6
from flurm.config.drop_in import address_for_clients
from flurm.config.munge_key import read_key
from flurm.config.records import bracketed
from flurm.extras import lacking
from flurm.otp import Behaviour, Dispatcher
from flurm.otp.code import Loader
from flurm.otp.release import PACKAGES
from flurm.otp.runtime.turns import Turns
from flurm.peering import Peering, files_of
from flurm.portable import IS_LINUX
from flurm.tls.files import CertificateError
from protocol.auth import Authority


class StartFailed(Exception):
    """The controller could not be started; the text says why and what to do."""


def make_directories(config: Config) -> None:
    """The directories that the controller writes to. Raises StartFailed."""
    for directory in (config.state_dir, config.log_dir, config.spool_dir):
        if any("\udc80" <= each <= "\udcff" for each in directory):
            raise StartFailed(f"{directory}: the path is not valid UTF-8; set a different directory in flurm.toml")
        try:
            Path(directory).mkdir(parents=True, exist_ok=True, mode=0o755)
        except FileExistsError as error:
            raise StartFailed(
                f"{directory} is a file, not a directory; remove it or configure a different path"
            ) from error
        except OSError as error:
            raise StartFailed(
                f"cannot create {directory}: {error.strerror}; create the directory or configure a different path"
            ) from error


def read(config: Config) -> configure.Reading:
    """What belongs to the configuration that the controller starts with. Raises StartFailed."""
    try:
        return configure.read_from(config)
    except OSError as error:
        raise StartFailed(f"cannot read {error.filename}: {error.strerror}") from error


def keys_of(config: Config, ids: tuple[int, int] | None) -> tuple[Authority, bytes]:
    """Who tells whom a frame is from, and the key for nodes that join. Raises StartFailed, ConfigError.

    ids: uid and gid that this process will have, where it is about to become somebody else.
    """
    authority = authority_of(config, user_ids=ids_of, replay_cache=SharedReplayCache(), ids=ids, serves_users=True)
    return authority, _join_key_of(config) if config.join_port else b""


def _join_key_of(config: Config) -> bytes:
    """What nodes that show a token are given. Raises StartFailed, ConfigError."""
    if config.auth_type != "munge":
        raise StartFailed(
            "join_port requires auth_type munge, because joining nodes receive the MUNGE key, but auth_type is "
            f"{config.auth_type}"
        )
    return read_key(munge_key_path(config), "munge_key")


def loader_of(site_plugins: dict[str, str]) -> Loader:
    """What replaces code while it runs."""
    return Loader(replaceable(site_plugins), lambda cls: issubclass(cls, Behaviour))


def replaceable(site_plugins: dict[str, str]) -> tuple[str, ...]:
    """The packages whose code may be replaced: FLURM's own, and those of a site's scheduler plugins."""
    return tuple(sorted({*PACKAGES, *(where.partition(".")[0].partition(":")[0] for where in site_plugins.values())}))


def site_plugins(config: Config) -> dict[str, str]:
    """Scheduler plugins of other packages, by name (entry point group `flurm.schedulers`); the site's scripts have to
    be there too. Raises StartFailed."""
    try:
        job_submit.check(config)
        buffers.check(config)
    except ConfigError as error:
        raise StartFailed(str(error)) from error
    found = installed()
    known = [*BUILT_IN, *found]
    for name in (each for each in config.scheduler_plugins if each not in known):
        nearest = difflib.get_close_matches(name, known, 1)
        hint = f"; did you mean {nearest[0]}?" if nearest else ""
        raise StartFailed(f"scheduler_plugin = {name}: unknown plugin; expected one of {', '.join(known)}{hint}")
    return found


def runtime() -> Dispatcher[ControllerEnvironment]:
    """What runs the processes; with FLURM_RUNTIME=threads each has a thread. Raises StartFailed."""
    match os.environ.get("FLURM_RUNTIME") or "dispatcher":
        case "dispatcher":
            return Dispatcher()
        case "threads":
            return Dispatcher(dispatches=lambda module: False)
        case other:
            raise StartFailed(f"FLURM_RUNTIME={other}: expected dispatcher or threads")


def listen(config: Config, turns: Turns) -> Reception:
    """Where clients connect, once it is opened. Raises StartFailed."""
    if are_too_few():
        raise StartFailed(f"the open file limit is below the required minimum of {FEWEST}; raise `ulimit -Hn`")
    try:
        return Reception(
            turns,
            address_for_clients(config),
            config.slurmctld_port,
            ports=config.slurmctld_port_count,
            in_each_family=uses_ipv6(config),
            max_message=config.max_message_size,
            max_connections=make_room(config.max_connections),
            max_memory=config.max_request_memory,
            idle_s=config.connection_timeout,
            waits=len(config.controllers) < 2,
        )
    except OSError as error:
        where = f"{bracketed(config.slurmctld_host)}:{config.slurmctld_port}"
        if config.slurmctld_port_count > 1:
            where += f"-{config.slurmctld_port + config.slurmctld_port_count - 1}"
        advice = "set slurmctld_host to an address of this host"
        if error.errno == errno.EADDRINUSE:
            advice = "is another controller running? Set slurmctld_port to a free port, or stop the other one"
        elif error.errno == errno.EACCES:
            advice = "set slurmctld_port to an unprivileged port (1024 or higher)"
        raise StartFailed(f"cannot listen on {where}: {error.strerror or error}; {advice}") from error


def check_certificates(config: Config) -> None:
    """Refuse the files that `peering_of` would, without its port. Raises CertificateError, ConfigError."""
    if (files := files_of(config)) is not None:
        Tls(files, config.cluster_name, config.member_name)


def peering_of(config: Config, listener: Listener) -> Peering | None:
    """The other controllers; None where there are none. Raises StartFailed, ConfigError."""
    if len(config.controllers) > 1 and not IS_LINUX:
        raise StartFailed("running several controllers requires Linux; on this system, list only one in `controllers`")
    files = files_of(config)
    try:
        return Peering(config, files, listener) if files is not None else None
    except CertificateError as error:
        raise StartFailed(str(error)) from error
    except OSError as error:
        where = config.members()[config.member_name]
        reason = f"{error.strerror or error}; stop the program that uses the port, or set a different raft_port"
        raise StartFailed(f"cannot listen for the other controllers on {where}: {reason}") from error


def export_of(system: ControllerSystem) -> Export | None:
    """What sends spans to `otlp_endpoint`; None, and nothing of it loaded, without one. Raises StartFailed."""
    if system.env.config.otlp_endpoint is None:
        return None
    try:
        from actors.tracing.otlp import Collector
    except ImportError as error:
        raise StartFailed(lacking("otlp_endpoint", "otel")) from error
    return Export(system.env, Collector(system.env.config).send)


def join_door_of(config: Config, system: ControllerSystem, key: bytes) -> JoinDoor:
    """Where nodes get the cluster's key with a token. Raises StartFailed."""
    try:
        return JoinDoor(config, system, files_of(config) or own_files(config), key)
    except (CertificateError, OSError) as error:
        where = f"{config.slurmctld_host}:{config.join_port}"
        reason = getattr(error, "strerror", None) or error
        raise StartFailed(f"cannot listen for joining nodes on {where} (join_port): {reason}") from error
