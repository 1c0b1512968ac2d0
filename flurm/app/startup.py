"""Startup steps that build the controller's resources from its configuration, before any actor runs.

Each step reports a failure with a message that is meant for the operator.
"""

import difflib
import errno
import os
from pathlib import Path

from actors.sched_plugin import BUILTIN_PLUGINS, installed_plugins
from flurm.app.peering import Peering, peer_tls_files
from flurm.bridge import configure
from flurm.config import Config, ConfigError, create_authenticator, munge_key_path
from flurm.config.addresses import uses_ipv6
from flurm.config.drop_in import controller_listen_address
from flurm.config.munge_key import read_key
from flurm.config.records import bracket_ipv6
from flurm.controller import job_submit
from flurm.controller.environment import ControllerEnvironment, ControllerSystem
from flurm.controller.ha.voter_placement import VoterPlacement
from flurm.controller.join.certificates import renew_certificates
from flurm.controller.join.server import JoinServer, ensure_join_certificate
from flurm.controller.peers.identity import TlsIdentity
from flurm.controller.rpc.acceptor import Acceptor
from flurm.controller.scripts import burst_buffer
from flurm.controller.tracing.export import SpanExporter
from flurm.net.server.fd_budget import MIN_FDS, is_fd_limit_too_low, raise_fd_limit
from flurm.net.server.replay_cache import SharedReplayCache
from flurm.otp import Behaviour, Dispatcher
from flurm.otp.code import Loader
from flurm.otp.release import PACKAGES
from flurm.otp.runtime.run_queue import RunQueue
from flurm.portable import IS_LINUX
from flurm.slurm.name_service import current_user_name, uid_and_gid
from flurm.storage.accept_loss import open_after_power_failure
from flurm.storage.layout import Store
from flurm.tls.files import CertificateError
from flurm.util.optional_deps import missing_extra_message
from protocol.auth import Authenticator


class StartupError(Exception):
    """The controller could not start. The message gives the cause and the remedy."""


def make_directories(config: Config) -> None:
    """Create the state, log and spool directories. Raises StartupError."""
    for directory in (config.state_dir, config.log_dir, config.spool_dir):
        if any("\udc80" <= char <= "\udcff" for char in directory):
            raise StartupError(f"{directory}: the path is not valid UTF-8; set a different directory in flurm.toml")
        try:
            Path(directory).mkdir(parents=True, exist_ok=True, mode=0o755)
        except FileExistsError as error:
            raise StartupError(
                f"{directory} is a file, not a directory; remove it or configure a different path"
            ) from error
        except OSError as error:
            raise StartupError(
                f"cannot create {directory}: {error.strerror}; create the directory or configure a different path"
            ) from error


def open_store(config: Config) -> Store:
    """Lock and open the state directory. One of several controllers sets corrupt files aside. Raises StorageError."""
    rejoin_as = config.member_name if len(config.members()) > 1 else None
    return open_after_power_failure(Path(config.state_dir), config.cluster_name, rejoin_as)


def read_config_files(config: Config) -> configure.LoadedConfig:
    """Read the files that make up the startup configuration. Raises StartupError."""
    try:
        return configure.prepare_config(config)
    except OSError as error:
        raise StartupError(f"cannot read {error.filename}: {error.strerror}") from error


def load_keys(config: Config, ids: tuple[int, int] | None) -> tuple[Authenticator, bytes]:
    """Return the message authenticator and the key for joining nodes (empty without `join_port`).

    `ids` is the UID and GID to which the process is about to switch, if any. Raises StartupError or ConfigError.
    """
    authority = create_authenticator(
        config,
        user_ids=uid_and_gid,
        user_names=current_user_name,
        replay_cache=SharedReplayCache(),
        ids=ids,
        serves_users=True,
    )
    return authority, _load_join_key(config) if config.join_port else b""


def _load_join_key(config: Config) -> bytes:
    """Return the MUNGE key that nodes receive for a join token. Raises StartupError or ConfigError."""
    if config.auth_type != "munge":
        raise StartupError(
            "join_port requires auth_type munge, because joining nodes receive the MUNGE key, but auth_type is "
            f"{config.auth_type}"
        )
    return read_key(munge_key_path(config), "munge_key")


def create_code_loader(site_plugins: dict[str, str]) -> Loader:
    """Create the hot code loader for FLURM's packages and the site's plugins."""
    return Loader(reloadable_packages(site_plugins), lambda cls: issubclass(cls, Behaviour))


def reloadable_packages(site_plugins: dict[str, str]) -> tuple[str, ...]:
    """Return the packages that can be hot-upgraded: FLURM's and those of the site's scheduler plugins."""
    return tuple(sorted({*PACKAGES, *(target.partition(".")[0].partition(":")[0] for target in site_plugins.values())}))


def discover_site_plugins(config: Config) -> dict[str, str]:
    """Return the site's scheduler plugins by name, from the `flurm.schedulers` entry point group.

    Raises StartupError if a configured plugin, job submit script or burst buffer script is unavailable.
    """
    try:
        job_submit.check_submit_plugins(config)
        burst_buffer.check_burst_buffer_config(config)
    except ConfigError as error:
        raise StartupError(str(error)) from error
    plugins = installed_plugins()
    known = [*BUILTIN_PLUGINS, *plugins]
    for name in (plugin for plugin in config.scheduler_plugins if plugin not in known):
        nearest = difflib.get_close_matches(name, known, 1)
        hint = f"; did you mean {nearest[0]}?" if nearest else ""
        raise StartupError(f"scheduler_plugin = {name}: unknown plugin; expected one of {', '.join(known)}{hint}")
    return plugins


def create_runtime() -> Dispatcher[ControllerEnvironment]:
    """Create the actor system. FLURM_RUNTIME=threads gives each actor a thread. Raises StartupError."""
    match os.environ.get("FLURM_RUNTIME") or "dispatcher":
        case "dispatcher":
            return Dispatcher()
        case "threads":
            return Dispatcher(dispatches=lambda module: False)
        case other:
            raise StartupError(f"FLURM_RUNTIME={other}: expected dispatcher or threads")


def create_listener(config: Config, run_queue: RunQueue) -> Acceptor:
    """Create the client listener, which serves connections once it is opened. Raises StartupError."""
    if is_fd_limit_too_low():
        raise StartupError(f"the open file limit is below the required minimum of {MIN_FDS}; raise `ulimit -Hn`")
    try:
        return Acceptor(
            run_queue,
            controller_listen_address(config),
            config.slurmctld_port,
            ports=config.slurmctld_port_count,
            in_each_family=uses_ipv6(config),
            max_message=config.max_message_size,
            max_connections=raise_fd_limit(config.max_connections),
            max_memory=config.max_request_memory,
            idle_s=config.connection_timeout,
            waits=len(config.controllers) < 2,
        )
    except OSError as error:
        address = f"{bracket_ipv6(config.slurmctld_host)}:{config.slurmctld_port}"
        if config.slurmctld_port_count > 1:
            address += f"-{config.slurmctld_port + config.slurmctld_port_count - 1}"
        advice = "set slurmctld_host to an address of this host"
        if error.errno == errno.EADDRNOTAVAIL and config.host_role:
            advice = "if this host's address has changed, run `flurm init --advertise NEW_ADDRESS`"
        elif error.errno == errno.EADDRINUSE:
            advice = "is another controller running? Set slurmctld_port to a free port, or stop the other one"
        elif error.errno == errno.EACCES:
            advice = "set slurmctld_port to an unprivileged port (1024 or higher)"
        raise StartupError(f"cannot listen on {address}: {error.strerror or error}; {advice}") from error


def check_certificates(config: Config) -> None:
    """Validate the peer TLS files without binding the Raft port. Raises CertificateError or ConfigError."""
    if (files := peer_tls_files(config)) is not None:
        TlsIdentity(files, config.cluster_name, config.member_name)


def create_peering(config: Config, listener: Acceptor) -> Peering | None:
    """Create the transport to the other controllers, or return None if there can be none.

    Raises StartupError or ConfigError.
    """
    if len(config.controllers) > 1 and not IS_LINUX:
        raise StartupError("running several controllers requires Linux; on this system, list only one in `controllers`")
    if config.host_role is not None:
        renew_certificates(config)  # They may have expired while the controller was stopped.
    files = peer_tls_files(config)
    try:
        return Peering(config, files, listener) if files is not None else None
    except CertificateError as error:
        raise StartupError(str(error)) from error
    except OSError as error:
        address = config.members()[config.member_name]
        reason = f"{error.strerror or error}; stop the program that uses the port, or set a different raft_port"
        raise StartupError(f"cannot listen for the other controllers on {address}: {reason}") from error


def create_trace_exporter(system: ControllerSystem) -> SpanExporter | None:
    """Create the span exporter for `otlp_endpoint`. Raises StartupError.

    If no endpoint is set, return None without importing the OTLP code.
    """
    if system.env.config.otlp_endpoint is None:
        return None
    try:
        from flurm.controller.tracing.otlp import OtlpClient
    except ImportError as error:
        raise StartupError(missing_extra_message("otlp_endpoint", "otel")) from error
    return SpanExporter(system.env, OtlpClient(system.env.config).send)


def create_join_server(config: Config, system: ControllerSystem, key: bytes) -> JoinServer:
    """Create the server at which nodes exchange a join token for the cluster key. Raises StartupError."""

    def administer(name: str, body: bytes) -> bytes:
        from flurm.web.console import serve_request  # Startup loads the HTTP code last.

        return bytes(serve_request(system, name, body).body)

    try:
        files = peer_tls_files(config) or ensure_join_certificate(config)
        return JoinServer(config, system, files, key, VoterPlacement(system), administer)
    except (CertificateError, OSError) as error:
        address = f"{config.slurmctld_host}:{config.join_port}"
        reason = getattr(error, "strerror", None) or error
        raise StartupError(f"cannot listen for joining nodes on {address} (join_port): {reason}") from error
