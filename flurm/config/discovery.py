"""Cluster discovery: decides which cluster a user's commands connect to.

The first match wins:

1. $FLURM_CONF, which may also name a slurm.conf, or else /etc/flurm/flurm.toml if it identifies a cluster.
2. The user's personal cluster, unless it was stopped. In another cluster's job, only if that job started it.
3. The slurm.conf in $SLURM_CONF.
4. The system-wide cluster that root started, unless it was stopped. In its own jobs, even if it was stopped.
5. The user's stopped personal cluster if there is one, or else the slurm.conf that Slurm's commands would find.

A killed controller counts as running, so that jobs do not go to another cluster while it restarts. Every controller
writes a slurm.conf for clients (`CLIENT_CONF`) to its state directory, so clients can reach it regardless of the file
that it was started with.
"""

import contextlib
import os
import re
import sys
from operator import attrgetter
from pathlib import Path

import msgspec

from flurm.config.drop_in import SYSTEM_SLURM_CONF, is_controller_host, load_drop_in, slurm_conf_path
from flurm.config.errors import ConfigError
from flurm.config.hostnames import find_local_nodes
from flurm.config.job_context import (
    is_current_job_cluster,
    is_inside_job,
    read_cluster_name,
    was_started_by_current_job,
)
from flurm.config.load import SYSTEM_CONFIG_FILES, SYSTEM_STATE_DIR, find_config_file, load
from flurm.config.machine import detect_machine
from flurm.config.munge_key import KEY_FILE_NAME
from flurm.config.records import Config
from flurm.config.roles import ConfigRole
from flurm.config.toml_source import TomlSource
from flurm.util.threads import background_thread

CLIENT_CONF = "slurm.conf"
CONTROL_SOCKET = "flurm.sock"
"""Exists in the state directory from the start of a controller until it is stopped."""
REST_SOCKET = "rest.sock"
"""A socket in the state directory that serves the same as `http_port` to local users under their own identity."""
UI_SOCKET = "ui.sock"
"""A socket in the state directory through which the gateway reaches the web UI for `flurm ui`."""
CONFIGLESS_SLURM_CONF = "/run/slurm/conf/slurm.conf"
"""The file received from a controller, which Slurm's commands use if /etc/slurm/slurm.conf does not exist."""
LAB_COMMENT = "# The cluster has no slurm.conf of its own, so FLURM's defaults apply."
"""The second line of the slurm.conf that is generated for the clients of such a cluster."""
HOME_TIMEOUT_S = 3.0
_CLUSTER_IDENTITY = attrgetter("slurm_conf", "cluster_name", "controllers", "slurmctld_host", "slurmctld_port", "nodes")
"""The settings that identify a cluster. A flurm.toml that only adds to a slurm.conf, say `http_port`, sets none."""
_SLURM_CONF_PATTERN = re.compile(
    rb"^[^\w#\n]*((ClusterName|SlurmctldHost|ControlMachine)\s*=|include\s+[^=\s])", re.I | re.M
)


def discover_config() -> Config:
    """Discover the user's cluster and load its configuration, or the defaults if there is none.

    Raises ConfigError if the configuration is invalid.
    """
    path = find_config_file()
    try:
        config = load(path, role=ConfigRole.COMMAND)
    except ConfigError:
        if path in SYSTEM_CONFIG_FILES and not os.access(path, os.R_OK) and _is_system_cluster_active():
            path = f"{SYSTEM_STATE_DIR}/{CLIENT_CONF}"  # The file may be private because it holds a database password.
        if path is None or not is_slurm_conf(path):
            raise
        return load(None, overrides={"slurm_conf": path, "http_port": 0}, role=ConfigRole.COMMAND)
    if identifies_cluster(config):
        return with_system_defaults(config)
    slurm_conf = _discover_slurm_conf(config.state_dir)
    return config if slurm_conf is None else load_drop_in(slurm_conf, "SlurmctldDebug", role=ConfigRole.COMMAND)


def is_unconfigured(config: Config) -> bool:
    """Return whether `config` is only the defaults, on a host where no cluster has run. DNS may then name one."""
    return config.source is None and config.slurm_conf is None and not _is_in_use(config.state_dir)


def has_lab_defaults(config: Config) -> bool:
    """Return whether a command's cluster runs without a slurm.conf, even if the command has read a generated one."""
    if config.slurm_conf is None:
        return True
    try:
        with Path(config.slurm_conf).open("rb") as file:
            return f"\n{LAB_COMMENT}\n".encode() in file.read(1024)
    except OSError:
        return False


def with_system_defaults(config: Config) -> Config:
    """Reload the system flurm.toml with root's defaults if root runs its cluster; otherwise return `config`.

    Defaults depend on the user that reads the file. With their own defaults, users would look for the cluster's MUNGE
    socket in their home directories. Raises ConfigError.
    """
    if (
        config.source not in SYSTEM_CONFIG_FILES
        or config.state_dir == SYSTEM_STATE_DIR
        or not _is_system_cluster_active()
    ):
        return config
    if (
        _is_socket_bound(f"{config.state_dir}/{CONTROL_SOCKET}")
        and _advertised_port(config.state_dir) == config.slurmctld_port
    ):
        return config  # This user's own controller serves the file's port.
    root = msgspec.structs.replace(detect_machine(), user="root", is_root=True)
    return load(config.source, machine=root, role=ConfigRole.COMMAND)


def _advertised_port(state_dir: str) -> int | None:
    """Return the port that the controller of a state directory advertises to clients."""
    try:
        return load(
            None, overrides={"slurm_conf": f"{state_dir}/{CLIENT_CONF}"}, role=ConfigRole.COMMAND
        ).slurmctld_port
    except ConfigError:
        return None


def identifies_cluster(config: Config) -> bool:
    """Return whether a flurm.toml decides which cluster to use: it was chosen explicitly or defines one."""
    if config.source is None:
        return False
    if (
        os.environ.get("FLURM_CONF")
        or config.source != find_config_file()
        or _CLUSTER_IDENTITY(config) != _CLUSTER_IDENTITY(load(None, role=ConfigRole.COMMAND))
    ):
        return True
    # A file with these tables cannot be combined with a slurm.conf, even if they only repeat the defaults.
    return not TomlSource.read(config.source).table.keys().isdisjoint(("nodes", "partitions"))


def load_controller_config(config_path: Path | None = None) -> Config:
    """Load the local controller's configuration for administrative commands. Raises ConfigError.

    This comes from flurm.toml unless the local cluster was started as `slurmctld` from a slurm.conf. That cluster is
    considered only if the user can read its state, and a running cluster takes precedence over a stopped one. An
    explicit `config_path` determines the state directory.
    """
    config = load(config_path or find_config_file())
    if (site := find_slurmctld_config(config)) is not None:
        return site
    if (
        config_path
        or config.slurm_conf is not None
        or is_started(config.state_dir)
        or (site := _try_load_site()) is None
    ):
        return config
    prefer_site = is_started(site.state_dir) or not _has_run(config)
    return site if site.state_dir != config.state_dir and _has_state(site) and prefer_site else config


def find_shadowed_site(config: Config) -> Config | None:
    """Return the existing local cluster that starting with `config` would shadow with an empty one.

    Return None if there is none, or if `config` was chosen explicitly or has run before. Raises ConfigError.
    """
    if identifies_cluster(config) or _has_run(config):
        return None
    existing = load_controller_config()
    return existing if existing.state_dir != config.state_dir else None


def find_uninitialized_site(config: Config) -> Config | None:
    """Load the site's slurm.conf if it names this host as controller and the user can create its state.

    Return None otherwise, or if `config` was chosen explicitly or has run before.
    """
    if (
        identifies_cluster(config)
        or config.slurm_conf is not None
        or _has_run(config)
        or (site := _try_load_site()) is None
    ):
        return None
    may_write = os.geteuid() == 0 or os.access(Path(site.state_dir).parent, os.W_OK)
    return site if may_write and is_controller_host(site) else None


def controller_start_command(config: Config) -> str:
    """Return the command that starts this controller, such as "slurmctld" or "flurm start"."""
    if config.host_role and config.source in SYSTEM_CONFIG_FILES and Path("/etc/systemd/system/flurm.service").exists():
        return "systemctl start flurm"
    with contextlib.suppress(ConfigError):
        # Only `slurmctld` uses a slurm.conf that flurm.toml does not name.
        if config.slurm_conf is not None and load(config.source, role=ConfigRole.COMMAND).slurm_conf is None:
            return "slurmctld"
    return "flurm start"


def uses_other_cluster() -> bool:
    """Return whether the user's jobs go to a cluster other than the one that `flurm start` would start."""
    try:
        return other_cluster_slurm_conf(load(find_config_file(), role=ConfigRole.COMMAND)) is not None
    except ConfigError:
        return True


def load_host_config(config_path: Path | None = None) -> Config:
    """Load the configuration of the controller or node daemon on this host. Raises ConfigError.

    For root, on a host that the site's slurm.conf lists, this is the configuration that the local daemon uses, even
    before its first start. Otherwise it is the result of `load_controller_config`.
    """
    config = load_controller_config(config_path)
    if config_path or os.geteuid() != 0 or (path := other_cluster_slurm_conf(config)) is None:
        return config
    site = load_drop_in(path, "SlurmctldDebug", role=ConfigRole.COMMAND)
    role = ConfigRole.CONTROLLER if is_controller_host(site) else ConfigRole.NODE
    if local_nodes := find_local_nodes(site.nodes, site.slurmd.node_name):
        return load_drop_in(path, "SlurmctldDebug", overrides={"slurmd.node_name": local_nodes[0]}, role=role)
    return load_drop_in(path, "SlurmctldDebug") if role is ConfigRole.CONTROLLER else config


def find_slurmctld_config(config: Config) -> Config | None:
    """Load the site's slurm.conf if `slurmctld` last used flurm.toml's state directory, or return None.

    `slurmctld` also reads slurm.conf, so it writes the site's cluster name there instead of the one in flurm.toml.
    """
    if config.source is None or config.slurm_conf is not None:
        return None
    last_name = read_cluster_name(str(Path(config.state_dir, CLIENT_CONF)))
    if last_name is None or last_name == config.cluster_name or (site := _try_load_site()) is None:
        return None
    return site if (site.state_dir, site.cluster_name) == (config.state_dir, last_name) else None


def _try_load_site() -> Config | None:
    """Load the configuration that `slurmctld` would use, or return None without a usable slurm.conf."""
    try:
        return load_drop_in(path, "SlurmctldDebug") if os.access(path := slurm_conf_path(None), os.R_OK) else None
    except ConfigError:
        return None


def other_cluster_slurm_conf(config: Config) -> Path | None:
    """Return the slurm.conf that the user's commands would use, or None if it is `config`'s cluster.

    The result is also None if no slurm.conf is found.
    """
    if identifies_cluster(config) or config.slurm_conf is not None:
        return None
    try:
        path = _discover_slurm_conf(config.state_dir)
    except ConfigError:
        return None
    return None if path == Path(config.state_dir, CLIENT_CONF).absolute() else path


def _has_state(config: Config) -> bool:
    """Return whether the state directory has a readable Raft directory."""
    return os.access(f"{config.state_dir}/raft", os.R_OK)


def _has_run(config: Config) -> bool:
    """Return whether the state directory is readable and a controller has run in it."""
    return _has_state(config) and _is_in_use(config.state_dir)


def _discover_slurm_conf(state_dir: str) -> Path | None:
    """Return the slurm.conf of the user's cluster, or None to use the defaults. Raises ConfigError.

    `state_dir` is the user's default state directory.
    """
    env_path = os.environ.get("SLURM_CONF")
    personal, system = f"{state_dir}/{CLIENT_CONF}", f"{SYSTEM_STATE_DIR}/{CLIENT_CONF}"
    shared = [env_path] if env_path else [SYSTEM_SLURM_CONF, CONFIGLESS_SLURM_CONF, system]
    is_hung = state_dir != SYSTEM_STATE_DIR and _should_skip_hung_state_dir(state_dir, shared)
    if not is_hung and is_started(state_dir) and not _is_in_other_cluster_job(state_dir):
        candidates = [personal]
    elif env_path:
        if not os.access(env_path, os.R_OK):
            raise ConfigError(
                "the file does not exist or is not readable", file="environment", key="SLURM_CONF", value=env_path
            )
        candidates = [env_path]
    elif _is_system_cluster_active():
        candidates = [system]
    elif not is_hung and _is_in_use(state_dir):
        candidates = [personal]
    else:
        candidates = shared
    readable = next((Path(path).absolute() for path in candidates if os.access(path, os.R_OK)), None)
    if readable is None and SYSTEM_SLURM_CONF in candidates:
        _raise_if_permission_denied(SYSTEM_SLURM_CONF)
    return readable


def _is_in_other_cluster_job(state_dir: str) -> bool:
    """Return whether this process is in a job that may not belong to the user's personal cluster.

    That is the cluster that the user runs from `state_dir`. The job that started it does not count.
    """
    if not is_inside_job() or state_dir == SYSTEM_STATE_DIR:
        return False
    personal = f"{state_dir}/{CLIENT_CONF}"
    other = os.environ.get("SLURM_CONF") or (_is_system_cluster_active() and f"{SYSTEM_STATE_DIR}/{CLIENT_CONF}")
    if not other or not os.access(personal, os.R_OK) or was_started_by_current_job(personal):
        return False
    # A login shell in a personal cluster's job may have reset SLURM_CONF, so compare the cluster names.
    return not is_current_job_cluster(personal) or is_current_job_cluster(other) is not False


def _is_system_cluster_active() -> bool:
    """Return whether the system-wide cluster is running, or this process is in one of its jobs.

    Jobs keep running while the controller is stopped.
    """
    return is_started(SYSTEM_STATE_DIR) or (
        is_inside_job() and bool(is_current_job_cluster(f"{SYSTEM_STATE_DIR}/{CLIENT_CONF}"))
    )


def _raise_if_permission_denied(path: str) -> None:
    """Raise ConfigError if access to the file is denied, so that discovery does not pick another cluster."""
    try:
        Path(path).open("rb").close()
    except PermissionError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", file=path) from error
    except OSError:
        return


def _is_in_use(state_dir: str) -> bool:
    """Return whether a controller has run in the state directory or it was used to join a cluster.

    A failed start, which leaves only a key and an empty log, does not count.
    """

    def has_entry(name: str) -> bool:
        """Return whether the relative path `name` exists in the state directory."""
        return os.access(f"{state_dir}/{name}", os.F_OK)

    return (
        has_entry("raft/hard_state") or has_entry(CLIENT_CONF) or (has_entry(KEY_FILE_NAME) and not has_entry("raft"))
    )


def _should_skip_hung_state_dir(state_dir: str, alternatives: list[str]) -> bool:
    """Return whether to skip a state directory whose file system does not respond, and warn if so.

    A personal state directory is in the user's home, which may hang. It is skipped only if one of the `alternatives`
    (slurm.conf paths) is readable and no personal controller is running.
    """
    if not any(os.access(path, os.R_OK) for path in alternatives):
        return False
    probe = background_thread("checks the home directory for a personal cluster", lambda: is_started(state_dir))
    probe.start()
    probe.join(HOME_TIMEOUT_S)
    if not probe.is_alive() or _is_socket_bound(f"{state_dir}/{CONTROL_SOCKET}"):
        return False
    print(
        f"flurm: the file system of {state_dir} is not responding; skipping the check for a personal cluster there "
        "and using the shared cluster",
        file=sys.stderr,
    )
    return True


def _is_socket_bound(path: str) -> bool:
    """Return whether a local process has bound the Unix socket, without accessing its file system."""
    try:
        return b" " + os.fsencode(path) + b"\n" in Path("/proc/net/unix").read_bytes()
    except OSError:
        return False


def is_slurm_conf(path: str | Path) -> bool:
    """Return whether a file that did not load as flurm.toml looks like a slurm.conf."""
    try:
        with Path(path).open("rb") as file:
            return _SLURM_CONF_PATTERN.search(file.read(1 << 20)) is not None
    except OSError:
        return False


def is_started(state_dir: str) -> bool:
    """Return whether a controller was started in the state directory and has not been stopped since."""
    return os.access(f"{state_dir}/{CONTROL_SOCKET}", os.F_OK)
