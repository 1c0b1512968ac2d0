"""flurmd's settings, derived from the configuration as one immutable value."""

import os
import pwd
import socket
from pathlib import Path
from typing import Any

import msgspec
import structlog

from flurm.config import Config, SlurmdConfig
from flurm.config.accounting import has_extern_steps
from flurm.config.addresses import flurmd_port, wildcard_address
from flurm.config.dynamic_node import DynamicNode, parse_dynamic_node
from flurm.config.nodes import controller_memory_mib
from flurm.config.slurmconf import parse_file
from flurm.config.slurmconf.companions import CGROUP_CONF, MPI_CONF
from flurm.config.topology import node_topology_env
from flurm.core.records.gres import GPU
from flurm.core.records.nodes import HelperSettings
from flurm.node import cgroups, inventory, spool, systemd_scope
from flurm.node.daemon.job_container import private_dir_bases
from flurm.node.daemon.memory_limits import memory_limit_settings
from flurm.node.gres.allocated import NO_NODE_GRES, NodeGres
from flurm.node.gres.conf import load_gres_devices
from flurm.node.gres.detect import GpuHost
from flurm.node.gres.host import GpuDriverError
from flurm.node.images.detection import RuntimeSettings, includes_pyxis
from flurm.node.prolog_epilog import ProgramSettings, program_settings
from flurm.portable.machine import total_memory
from protocol import versions
from protocol.hostlist import expand
from protocol.versions import Version

_FALSE_VALUES = ("no", "false", "0")
PREFERRED_VERSION = Version.V24_11
VERSIONS = tuple(sorted((version for version in Version if version <= PREFERRED_VERSION), reverse=True))
"""The protocol versions to try with a controller, best first. slurmctld refuses versions newer than its own."""
RESTART_ONLY_SETTINGS = ("node_name", "bind", "port", "spool_dir", "max_message")
"""The settings that a reconfigure cannot change."""


class FlurmdSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one flurmd. Hardware fields that are None are detected; others override detection."""

    node_name: str
    hostname: str
    spool_dir: str
    controllers: tuple[tuple[str, int], ...]
    bind: str = ""
    port: int = 6818
    cluster_name: str = ""
    serves_tls: bool = False
    cpus: int | None = None
    boards: int | None = None
    sockets: int | None = None
    cores_per_socket: int | None = None
    threads_per_core: int | None = None
    memory_mib: int | None = None
    tmp_disk_mib: int | None = None
    tmp_fs: str = Config().tmp_fs
    features: tuple[str, ...] = ()
    node_gres: NodeGres = NO_NODE_GRES
    has_gpu_driver_error: bool = False
    """Whether `node_gres` lacks the GPUs because their driver did not work."""
    confines: tuple[str, ...] = ()
    ram_percent: float = 100.0
    min_ram_mib: int = 0
    swap_percent: float | None = 0.0
    private_dirs: dict[str, str] = {}
    partitions: tuple[str, ...] = ()
    weight: int = 1
    trusted_uids: frozenset[int] = frozenset({0})
    kill_wait_s: int = 30
    job_directory_s: int = 0
    """How long a job's directory outlasts the job, or 0 to keep it."""
    has_slurm_conf: bool = False
    heartbeat_s: float = 30.0
    message_timeout_s: float = 10.0
    max_tasks: int = 512
    """The limit for one step on this node."""
    connect_s: float | None = None
    max_message: int = 1 << 30
    log_file: str | None = None
    core_cpus: tuple[tuple[int, ...], ...] = ()
    """The CPUs of each core; empty if jobs are not bound to CPUs."""
    joins_with: str | None = None
    """A dynamic node's definition apart from its name and port, such as Feature=x. None for a configured node."""
    node_addresses: dict[str, tuple[str, int]] = {}
    join_keys: frozenset[str] = frozenset()
    """The node definition keys that only `joins_with` determines."""
    programs: ProgramSettings = ProgramSettings()
    topology: dict[str, str] = {}
    """The environment variables that give the node's position in the switch tree."""
    shuts_down_on_reboot: bool = False
    power_actions: dict[str, tuple[str, ...]] = {}
    """The command of each PowerAction with Location=slurmd, by lower-case name."""
    checks_health_at_start: bool = True
    feature_helpers: HelperSettings | None = None
    """helpers.conf, with only the programs of this node."""
    labels: tuple[str, str, str] = ("", "", "")
    """The Extra, InstanceId and InstanceType with which the node registers."""
    boot_s: int = 0
    """The boot time to report instead of the host's (`slurmd -b`), or 0."""
    pmix_env: dict[str, str] = {}
    pmix_library: str = ""
    serves_http: bool = True
    has_extern_steps: bool = False
    topology_conf: str | None = None
    """The `Topology=` item of the --conf option, which every registration repeats."""
    container_runtime: RuntimeSettings = RuntimeSettings()

    @property
    def images(self) -> RuntimeSettings:
        """The settings for container images, with what they need to know about the node's plugins and GPUs."""
        return self.container_runtime._replace(
            has_pyxis=includes_pyxis(self.programs.spank.get("plugins", ())),
            has_nvidia_gpus=any(device.is_nvidia_gpu for device in self.node_gres.devices),
        )


def build_flurmd_settings(
    config: Config,
    *,
    own_uid: int,
    bind: str = "",
    log_file: str | None = None,
    joins_with: str | None = None,
    node_conf: str = "",
) -> FlurmdSettings:
    """Build the settings for flurmd on this host. Raises ConfigError for an invalid node definition.

    Root, SlurmUser and `own_uid` are trusted. A configured node listens on its configured port. With config_overrides,
    a configured or dynamic node registers its declared hardware; a dynamic node always has the processors in
    `joins_with`. CPUs are bound if the host has all of the node's CPUs and any slurm.conf enables binding.
    """
    hostname = socket.gethostname().partition(".")[0]
    name = config.slurmd.node_name or hostname
    if joins_with is None and config.host_role and config.node(name) is None:
        reserves_memory = config.host_role == "controller" and config.slurmd.memory is None
        joins_with = f"MemSpecLimit={controller_memory_mib(total_memory() >> 20)}" if reserves_memory else ""
    dynamic = parse_dynamic_node(joins_with or node_conf)
    slurmd = _with_dynamic_definition(_with_node_definition(config, name), dynamic, config.config_overrides)
    default_gres = config.node_defaults.get("Gres") if joins_with is not None and config.node(name) is None else None
    controllers = slurmd.controllers or config.all_controllers
    return FlurmdSettings(
        node_name=name,
        hostname=hostname,
        spool_dir=config.node_spool_dir(name, hostname),
        controllers=tuple((entry.host, entry.port) for entry in controllers),
        bind=bind or wildcard_address(config),
        port=slurmd.slurmd_port,
        cluster_name=config.cluster_name,
        cpus=slurmd.cpus,
        boards=slurmd.boards,
        sockets=slurmd.sockets,
        cores_per_socket=slurmd.cores_per_socket,
        threads_per_core=slurmd.threads_per_core,
        memory_mib=slurmd.memory,
        tmp_disk_mib=slurmd.tmp_disk,
        tmp_fs=config.node_tmp_fs(name, hostname),
        features=slurmd.features,
        partitions=slurmd.partitions,
        weight=slurmd.weight,
        trusted_uids=frozenset({0, own_uid, *_lookup_uid(config.slurm_user)}),
        kill_wait_s=config.kill_wait,
        job_directory_s=config.job_directory_days * 86400,
        has_slurm_conf=config.slurm_conf is not None,
        heartbeat_s=slurmd.heartbeat_interval / 1000,
        message_timeout_s=float(config.message_timeout),
        max_tasks=config.max_tasks_per_node,
        connect_s=config.tcp_timeout or None,
        max_message=config.max_message_size,
        log_file=log_file,
        joins_with=joins_with,
        join_keys=dynamic.explicit_keys,
        core_cpus=_core_cpus(config, slurmd, name),
        shuts_down_on_reboot=config.shutdown_on_reboot,
        power_actions={key: action.argv for key, action in config.power_actions.items() if action.runs_on_node},
        checks_health_at_start="reboot_only" not in config.health_check_node_state,
        feature_helpers=_own_helpers(config.feature_helpers, name),
        pmix_env=_read_pmix_env(Path(program_settings(config).conf_dir, MPI_CONF.file)),
        pmix_library=config.pmix_library,
        serves_http=not config.disable_http,
        has_extern_steps=has_extern_steps(config),
        programs=program_settings(config),
        container_runtime=runtime_settings(config, config.node_spool_dir(name, hostname)),
        topology=node_topology_env(config, name, dynamic.node.topology),
        topology_conf=f"Topology={dynamic.node.topology}" if dynamic.node.topology else None,
        node_addresses={
            entry.name: (entry.address or entry.hostname or entry.name, entry.port) for entry in config.nodes
        },
        **_resource_settings(config, name, hostname, dynamic.node.gres or slurmd.gres or default_gres),
    )


def runtime_settings(config: Config, spool_dir: str) -> RuntimeSettings:
    """Return the configured settings for container images."""
    cache = config.container_cache or str(Path(spool_dir, spool.IMAGES_DIR).absolute())
    return RuntimeSettings(config.container_runtime, cache, config.container_cache_size)


def _own_helpers(settings: HelperSettings | None, name: str) -> HelperSettings | None:
    if settings is None:
        return None
    return settings.with_(helpers=tuple(e for e in settings.helpers if not e.nodes or name in expand(e.nodes)))


def _core_cpus(config: Config, slurmd: SlurmdConfig, name: str) -> tuple[tuple[int, ...], ...]:
    """Return the CPUs of each core that the controller allocates; empty if tasks are not bound.

    Nodes with overridden CPU counts may share a host, so they bind only if TaskPlugin is set explicitly.
    """
    overrides = (slurmd.cpus, slurmd.sockets, slurmd.cores_per_socket, slurmd.threads_per_core)
    host_cores, node = inventory.core_cpus(), config.node(name)
    if not config.task_plugin or config.task_plugin == "task/none":
        return () if config.task_plugin or config.slurm_conf or any(overrides) else host_cores
    if any(overrides):
        sockets, threads = slurmd.sockets or 1, slurmd.threads_per_core or 1
        cores = sockets * (slurmd.cores_per_socket or max((slurmd.cpus or 1) // (sockets * threads), 1))
        return _map_declared_cores(host_cores, cores, threads)
    if node is None:
        return host_cores
    threads = node.threads_per_core
    return _map_declared_cores(host_cores, max(node.sockets * node.cores_per_socket, node.cpus // threads), threads)


def _map_declared_cores(
    host_cores: tuple[tuple[int, ...], ...], cores: int, threads: int
) -> tuple[tuple[int, ...], ...]:
    """Map a node's declared cores onto the host's first cores; empty if the host has too few CPUs.

    If the host has fewer cores than declared, as with a bare `CPUs=128`, use its threads in order.
    """
    cpus = [cpu for core in host_cores for cpu in core]
    if cores * threads > len(cpus):
        return ()
    if cores <= len(host_cores):
        return host_cores[:cores]
    return tuple(tuple(cpus[core * threads : (core + 1) * threads]) for core in range(cores))


def _resource_settings(config: Config, name: str, hostname: str, gres: str | None) -> dict[str, Any]:
    """Return the settings for the node's GRES devices and job confinement.

    If a slurm.conf declares no GPU type, GPUs are not managed and all jobs can use them.
    """
    conf_dir, detects = program_settings(config).conf_dir, config.slurm_conf is None or GPU in (config.gres_types or "")
    errors: list[GpuDriverError] = []
    host = GpuHost(inventory.core_cpus(), warn=structlog.get_logger(__name__).warning, on_driver_error=errors.append)
    devices = load_gres_devices(name, gres, conf_dir, host, detects=detects, as_slurmd=config.slurm_conf is not None)
    cgroup_conf = config.cgroup | _read_cgroup_conf(Path(conf_dir, CGROUP_CONF.file))
    confines = cgroups.enforced_constraints(systemd_scope.job_cgroup_root())
    return {
        "node_gres": NodeGres(
            devices, "devices" in confines and cgroup_conf.get("ConstrainDevices", "").lower() not in _FALSE_VALUES
        ),
        "has_gpu_driver_error": bool(errors),
        "confines": confines,
        **memory_limit_settings(config, name, cgroup_conf),
        "private_dirs": private_dir_bases(config, conf_dir, name, hostname),
    }


def _read_cgroup_conf(path: Path) -> dict[str, str]:
    """Return the settings in cgroup.conf. Raises ConfigError, since a typo could silently lift a limit."""
    if not (path.is_file() and os.access(path, os.R_OK)):
        return {}
    return {
        key: entry.value
        for key, entry in parse_file(str(path), CGROUP_CONF).require_valid().effective_settings().items()
    }


def _read_pmix_env(path: Path) -> dict[str, str]:
    """Return the variables of PMIxEnv in mpi.conf. Errors in the file are left to `flurm check-config`."""
    if not (path.is_file() and os.access(path, os.R_OK)):
        return {}
    entry = parse_file(str(path), MPI_CONF).effective_settings().get("PMIxEnv")
    pairs = (item.strip().partition("=") for item in (entry.value if entry else "").split(";"))
    return {name: value for name, equals, value in pairs if name and equals}


def release_text(version: int) -> str:
    """Return the Slurm-style version that a node reports, such as '24.11.0', which other programs compare."""
    return f"{versions.name(version)}.0"


def _with_node_definition(config: Config, name: str) -> SlurmdConfig:
    """Return [flurm.slurmd] completed with the node's configured definition."""
    slurmd, node = config.slurmd, config.node(name)
    if node is None:
        return slurmd
    changes: dict[str, Any] = {"gres": slurmd.gres or node.gres, "slurmd_port": flurmd_port(config, name)}
    if config.config_overrides and slurmd.cpus is None:
        changes |= {"cpus": node.cpus, "boards": node.boards, "sockets": node.sockets}
        changes |= {"cores_per_socket": node.cores_per_socket, "threads_per_core": node.threads_per_core}
        changes |= {"memory": node.real_memory_mib, "tmp_disk": node.tmp_disk_mib}
    return msgspec.structs.replace(slurmd, **changes)


def _with_dynamic_definition(slurmd: SlurmdConfig, dynamic: DynamicNode, overrides: bool) -> SlurmdConfig:
    """Return the [flurm.slurmd] settings completed with a dynamic node's definition.

    RealMemory and TmpDisk are taken only with `overrides` (SlurmdParameters=config_overrides).
    """
    node, changes = dynamic.node, dict[str, Any]()
    if dynamic.has_cpu_topology:
        changes |= {"cpus": node.cpus, "boards": node.boards, "sockets": node.sockets}
        changes |= {"cores_per_socket": node.cores_per_socket, "threads_per_core": node.threads_per_core}
    if overrides and "RealMemory" in dynamic.keys:
        changes["memory"] = node.real_memory_mib
    if overrides and "TmpDisk" in dynamic.keys:
        changes["tmp_disk"] = node.tmp_disk_mib
    return msgspec.structs.replace(slurmd, **changes)


def _lookup_uid(user: str) -> tuple[int, ...]:
    """Return the UID for a user name or number as a 1-tuple, or an empty tuple if the user is unknown."""
    try:
        return (int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid,)
    except KeyError:
        return ()
