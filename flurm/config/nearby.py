"""Which cluster a user's commands mean: the one that a file names, else the nearest one on this machine.

    $FLURM_CONF, else /etc/flurm/flurm.toml where it says which cluster; $FLURM_CONF may name a slurm.conf too
    the cluster in this user's own state directory, unless it was stopped; in a job of another, only if that started it
    the slurm.conf that $SLURM_CONF names
    the cluster of this machine, which root has started, unless it was stopped; in its jobs even then
    the slurm.conf that Slurm's own commands find; for who has a state of his own, that

A controller that was killed counts as running: nobody's jobs go elsewhere while it is started again. Every controller
leaves a slurm.conf for clients in its state directory (`CLIENT_CONF`), which says how the cluster is reached, with
whatever file that was started.

The user's own state directory lies in his home, which may hang. Where there is another cluster, and no controller of
his own runs, it is passed over then.
"""

import contextlib
import os
import re
import sys
from operator import attrgetter
from pathlib import Path

import msgspec

from flurm.config.drop_in import STANDARD_FILE, is_controller_here, load_drop_in, slurm_conf_path
from flurm.config.errors import ConfigError
from flurm.config.in_jobs import cluster_named_in, has_started, is_in_a_job, is_jobs_cluster
from flurm.config.load import MACHINE_STATE, STANDARD_FILES, find_file, load
from flurm.config.machine import this_machine
from flurm.config.munge_key import OWN_KEY
from flurm.config.own_names import nodes_here
from flurm.config.records import Config
from flurm.config.roles import Role
from flurm.config.toml_source import Source
from flurm.threads import helper

__all__ = [
    "CLIENT_CONF",
    "CONTROL_SOCKET",
    "SENT_FILE",
    "USERS_SOCKET",
    "is_others",
    "is_slurm_conf",
    "is_started",
    "load_controllers",
    "load_nearest",
    "load_this_hosts",
    "names_its_cluster",
    "of_slurmctld",
    "others_slurm_conf",
    "passed_over",
    "site_without_state",
    "starter_of",
    "with_system_defaults",
]

CLIENT_CONF = "slurm.conf"
CONTROL_SOCKET = "flurm.sock"
"""In the state directory from the start of a controller until it is stopped."""
USERS_SOCKET = "rest.sock"
"""Beside it: what `http_port` serves, to every user of the machine in his own name."""
SENT_FILE = "/run/slurm/conf/slurm.conf"
"""Where Slurm's commands look when there is no /etc/slurm/slurm.conf: what a controller has sent lies there."""
HOME_PATIENCE_S = 3.0
_WHICH = attrgetter("slurm_conf", "cluster_name", "controllers", "slurmctld_host", "slurmctld_port", "nodes")
"""What says which cluster a flurm.toml is of. One that only adds to a site's slurm.conf, `http_port` say, has none."""
_OF_SLURM = re.compile(rb"^[^\w#\n]*((ClusterName|SlurmctldHost|ControlMachine)\s*=|include\s+[^=\s])", re.I | re.M)


def load_nearest() -> Config:
    """Return the configuration of the cluster that is meant; the defaults where there is none. Raises ConfigError."""
    named = find_file()
    try:
        own = load(named, role=Role.COMMAND)
    except ConfigError:
        if named in STANDARD_FILES and not os.access(named, os.R_OK) and _machines_counts():
            named = f"{MACHINE_STATE}/{CLIENT_CONF}"  # The file may be private because it holds a database password.
        if named is None or not is_slurm_conf(named):
            raise
        return load(None, overrides={"slurm_conf": named, "http_port": 0}, role=Role.COMMAND)
    if names_its_cluster(own):
        return with_system_defaults(own)
    slurm_conf = _slurm_conf(own.state_dir)
    return own if slurm_conf is None else load_drop_in(slurm_conf, "SlurmctldDebug", role=Role.COMMAND)


def with_system_defaults(config: Config) -> Config:
    """Return the system configuration as root reads it if root runs its cluster, and any other one unchanged.

    Defaults depend on who reads the file. With their own, users would look for the cluster's MUNGE socket in their
    home directories. Raises ConfigError.
    """
    if config.source not in STANDARD_FILES or config.state_dir == MACHINE_STATE or not _machines_counts():
        return config
    if _is_bound(f"{config.state_dir}/{CONTROL_SOCKET}") and _port_of(config.state_dir) == config.slurmctld_port:
        return config  # This user's own controller serves the file's port.
    root = msgspec.structs.replace(this_machine(), user="root", is_root=True)
    return load(config.source, machine=root, role=Role.COMMAND)


def _port_of(state_dir: str) -> int | None:
    """Return the port that the controller of a state directory advertises to clients."""
    try:
        return load(None, overrides={"slurm_conf": f"{state_dir}/{CLIENT_CONF}"}, role=Role.COMMAND).slurmctld_port
    except ConfigError:
        return None


def names_its_cluster(own: Config) -> bool:
    """Whether a flurm.toml settles which cluster is meant: it was asked for by its name, or says which."""
    if own.source is None:
        return False
    if os.environ.get("FLURM_CONF") or own.source != find_file() or _WHICH(own) != _WHICH(load(None)):
        return True
    # A file with these tables cannot be combined with a slurm.conf, even if they only repeat the defaults.
    return not Source.read(own.source).table.keys().isdisjoint(("nodes", "partitions"))


def load_controllers(named: Path | None = None) -> Config:
    """Return the configuration of the controller on this machine, for who manages it. Raises ConfigError.

    That is flurm.toml's, unless the cluster here is one that `slurmctld` has started, which takes no such file: one
    that runs counts before one that was stopped, and only for who may read its state. A file that is `named`
    settles which state is meant.
    """
    own = load(named or find_file())
    if (sites := of_slurmctld(own)) is not None:
        return sites
    if named or own.slurm_conf is not None or is_started(own.state_dir) or (sites := _sites()) is None:
        return own
    is_meant = is_started(sites.state_dir) or not _has_run(own)
    return sites if sites.state_dir != own.state_dir and _has_state(sites) and is_meant else own


def passed_over(own: Config) -> Config | None:
    """Return the site whose controller is on this machine, where to start `own`, which nobody has asked for by a file,
    would begin an empty cluster in its place. Raises ConfigError."""
    if names_its_cluster(own) or _has_run(own):
        return None
    meant = load_controllers()
    return meant if meant.state_dir != own.state_dir else None


def site_without_state(own: Config) -> Config | None:
    """Return the site that has this host as a controller, for who may make its state here, where `own` is what nobody
    has asked for or run."""
    if names_its_cluster(own) or own.slurm_conf is not None or _has_run(own) or (sites := _sites()) is None:
        return None
    may_write = os.geteuid() == 0 or os.access(Path(sites.state_dir).parent, os.W_OK)
    return sites if may_write and is_controller_here(sites) else None


def starter_of(config: Config) -> str:
    """Return the command that starts this controller: flurm.toml does not name the slurm.conf of a `slurmctld`."""
    with contextlib.suppress(ConfigError):
        if config.slurm_conf is not None and load(config.source, role=Role.COMMAND).slurm_conf is None:
            return "slurmctld"
    return "flurm start"


def is_others() -> bool:
    """Whether a user's jobs go to a cluster that `flurm start` would not start."""
    try:
        return others_slurm_conf(load(find_file(), role=Role.COMMAND)) is not None
    except ConfigError:
        return True


def load_this_hosts(named: Path | None = None) -> Config:
    """As `load_controllers`; but for root, on a host that a site's slurm.conf has as a controller or a node, what the
    daemon there goes by, also before its first start. Raises ConfigError."""
    own = load_controllers(named)
    if named or os.geteuid() != 0 or (path := others_slurm_conf(own)) is None:
        return own
    sites = load_drop_in(path, "SlurmctldDebug", role=Role.COMMAND)
    role = Role.CONTROLLER if is_controller_here(sites) else Role.NODE
    if here := nodes_here(sites.nodes, sites.slurmd.node_name):
        return load_drop_in(path, "SlurmctldDebug", overrides={"slurmd.node_name": here[0]}, role=role)
    return load_drop_in(path, "SlurmctldDebug") if role is Role.CONTROLLER else own


def of_slurmctld(own: Config) -> Config | None:
    """Return the site's configuration where the state that flurm.toml names is that of its `slurmctld`, which reads
    slurm.conf as well: the controller that was there last has left the site's name, and not flurm.toml's."""
    if own.source is None or own.slurm_conf is not None:
        return None
    left = cluster_named_in(str(Path(own.state_dir, CLIENT_CONF)))
    if left is None or left == own.cluster_name or (sites := _sites()) is None:
        return None
    return sites if (sites.state_dir, sites.cluster_name) == (own.state_dir, left) else None


def _sites() -> Config | None:
    """What `slurmctld` would go by; None where there is no such file that can be used."""
    try:
        return load_drop_in(path, "SlurmctldDebug") if os.access(path := slurm_conf_path(None), os.R_OK) else None
    except ConfigError:
        return None


def others_slurm_conf(own: Config) -> Path | None:
    """The slurm.conf of the cluster that a user's jobs go to, where that is not the one of these defaults."""
    if names_its_cluster(own) or own.slurm_conf is not None:
        return None
    try:
        found = _slurm_conf(own.state_dir)
    except ConfigError:
        return None
    return None if found == Path(own.state_dir, CLIENT_CONF).absolute() else found


def _has_state(config: Config) -> bool:
    return os.access(f"{config.state_dir}/raft", os.R_OK)


def _has_run(config: Config) -> bool:
    return _has_state(config) and _is_in_use(config.state_dir)


def _slurm_conf(state_dir: str) -> Path | None:
    """The slurm.conf of that cluster; None where the defaults are to hold. Raises ConfigError."""
    named = os.environ.get("SLURM_CONF")
    own, machines = f"{state_dir}/{CLIENT_CONF}", f"{MACHINE_STATE}/{CLIENT_CONF}"
    others = [named] if named else [STANDARD_FILE, SENT_FILE, machines]
    is_lost = state_dir != MACHINE_STATE and _hangs(state_dir, others)
    if not is_lost and is_started(state_dir) and not _is_in_anothers_job(state_dir):
        found = [own]
    elif named:
        if not os.access(named, os.R_OK):
            raise ConfigError(
                "the file does not exist or is not readable", file="environment", key="SLURM_CONF", value=named
            )
        found = [named]
    elif _machines_counts():
        found = [machines]
    elif not is_lost and _is_in_use(state_dir):
        found = [own]
    else:
        found = others
    readable = next((Path(each).absolute() for each in found if os.access(each, os.R_OK)), None)
    if readable is None and STANDARD_FILE in found:
        _check_is_absent(STANDARD_FILE)
    return readable


def _is_in_anothers_job(state_dir: str) -> bool:
    """Whether this runs in a job that may be of another cluster than the user's own, and has not started that.

    A login shell in a job of his own may have set SLURM_CONF anew: then the names of the clusters tell.
    """
    if not is_in_a_job() or state_dir == MACHINE_STATE:
        return False
    own = f"{state_dir}/{CLIENT_CONF}"
    other = os.environ.get("SLURM_CONF") or (_machines_counts() and f"{MACHINE_STATE}/{CLIENT_CONF}")
    if not other or not os.access(own, os.R_OK) or has_started(own):
        return False
    return not is_jobs_cluster(own) or is_jobs_cluster(other) is not False


def _machines_counts() -> bool:
    """Whether root's cluster runs, or this is a job of it: those go on while it is stopped."""
    return is_started(MACHINE_STATE) or (is_in_a_job() and bool(is_jobs_cluster(f"{MACHINE_STATE}/{CLIENT_CONF}")))


def _check_is_absent(path: str) -> None:
    """A site's file that is closed to this user is no reason to ask another cluster. Raises ConfigError."""
    try:
        Path(path).open("rb").close()
    except PermissionError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", file=path) from error
    except OSError:
        return


def _is_in_use(state_dir: str) -> bool:
    """Whether a controller has run there, or a cluster was joined. A failed start leaves a key and an empty log."""

    def has(name: str) -> bool:
        return os.access(f"{state_dir}/{name}", os.F_OK)

    return has("raft/hard_state") or has(CLIENT_CONF) or (has(OWN_KEY) and not has("raft"))


def _hangs(state_dir: str, others: list[str]) -> bool:
    """Whether to go on without the user's own state directory, to one of these files; he is told so."""
    if not any(os.access(each, os.R_OK) for each in others):
        return False
    look = helper("checks the home directory for a personal cluster", lambda: is_started(state_dir))
    look.start()
    look.join(HOME_PATIENCE_S)
    if not look.is_alive() or _is_bound(f"{state_dir}/{CONTROL_SOCKET}"):
        return False
    print(
        f"flurm: the file system of {state_dir} is not responding; skipping the check for a personal cluster there "
        "and using the shared cluster",
        file=sys.stderr,
    )
    return True


def _is_bound(path: str) -> bool:
    """Whether a process of this machine has that socket, as Linux tells without a look at its file system."""
    try:
        return b" " + os.fsencode(path) + b"\n" in Path("/proc/net/unix").read_bytes()
    except OSError:
        return False


def is_slurm_conf(path: str | Path) -> bool:
    """Whether a file that is no flurm.toml looks like a slurm.conf."""
    try:
        with Path(path).open("rb") as file:
            return _OF_SLURM.search(file.read(1 << 20)) is not None
    except OSError:
        return False


def is_started(state_dir: str) -> bool:
    """Whether a controller was started on a state directory, and not stopped since."""
    return os.access(f"{state_dir}/{CONTROL_SOCKET}", os.F_OK)
