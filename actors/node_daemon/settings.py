"""What a node daemon must know of the configuration, as one value."""

from __future__ import annotations

import os
import pwd
import socket
from pathlib import Path
from typing import Any

import msgspec

from actors.node_daemon.job_container import private_dirs
from actors.node_daemon.memory import strictness
from flurm.config import Config, SlurmdConfig
from flurm.config.accounting import has_extern_steps
from flurm.config.addresses import every_address
from flurm.config.dynamic_node import DynamicNode, dynamic_node
from flurm.config.slurmconf import read
from flurm.config.slurmconf.companions import CGROUP_CONF
from flurm.config.topology import address_variables
from flurm.core.records.gres import GPU
from flurm.node import cgroups, inventory, systemd_scope
from flurm.node.cards.conf import cards_of
from flurm.node.cards.detect import Machine
from flurm.node.cards.granted import NO_EQUIPMENT, Equipment
from flurm.node.daemon import port_of
from flurm.node.programs import Programs, programs_of
from protocol import versions
from protocol.versions import Version

_NO = ("no", "false", "0")
NEWEST_SPOKEN = Version.V24_11
VERSIONS = tuple(sorted((version for version in Version if version <= NEWEST_SPOKEN), reverse=True))
"""What a controller is addressed in, best first; real controllers refuse versions newer than their own."""
LASTING = ("node_name", "bind", "port", "spool_dir", "max_message")
"""The settings that a daemon keeps from its start to its end."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """One node. Hardware that is None is found out; what is given is registered whatever the machine has."""

    node_name: str
    hostname: str
    spool_dir: str
    controllers: tuple[tuple[str, int], ...]
    bind: str = ""
    port: int = 6818
    cluster_name: str = ""
    cpus: int | None = None
    boards: int | None = None
    sockets: int | None = None
    cores_per_socket: int | None = None
    threads_per_core: int | None = None
    memory_mib: int | None = None
    tmp_disk_mib: int | None = None
    tmp_fs: str = Config().tmp_fs
    features: tuple[str, ...] = ()
    equipment: Equipment = NO_EQUIPMENT
    confines: tuple[str, ...] = ()
    ram_percent: float = 100.0
    least_ram_mib: int = 0
    swap_percent: float | None = 0.0
    private_dirs: dict[str, str] = {}
    partitions: tuple[str, ...] = ()
    trusted_uids: frozenset[int] = frozenset({0})
    kill_wait_s: int = 30
    heartbeat_s: float = 30.0
    message_timeout_s: float = 10.0
    most_tasks: int = 512
    """Of one step."""
    connect_s: float | None = None
    max_message: int = 1 << 30
    log_file: str | None = None
    core_cpus: tuple[tuple[int, ...], ...] = ()
    """The CPUs of each core; none where jobs are not bound to any."""
    joins_with: str | None = None
    """Where the node joins without being configured: what its line says beside name and port, e.g. Feature=x."""
    node_addresses: dict[str, tuple[str, int]] = {}
    said: frozenset[str] = frozenset()
    """The keys of which `joins_with` alone has a say."""
    programs: Programs = Programs()
    topology: dict[str, str] = {}
    """Variables that say where in a tree of switches the node is."""
    shuts_down_on_reboot: bool = False
    has_extern_steps: bool = False


def settings_of(
    config: Config, *, own_uid: int, bind: str = "", log_file: str | None = None, joins_with: str | None = None
) -> Settings:
    """The settings of the node daemon on this host. Requests that change something come from root, SlurmUser or us.

    A node that the configuration declares listens on the port declared for it, and with Slurm's config_overrides it
    registers what is declared. So does one that joins, which always has the processors that `joins_with` says. CPUs are
    bound where the machine has those of the node, and a site's slurm.conf wants it. Raises ConfigError for a bad line.
    """
    hostname = socket.gethostname().partition(".")[0]
    name = config.slurmd.node_name or hostname
    dynamic = dynamic_node(joins_with or "")
    own = _joining(_declared(config, name), dynamic, config.config_overrides)
    usual_gres = config.node_defaults.get("Gres") if joins_with is not None and config.node(name) is None else None
    controllers = own.controllers or config.all_controllers
    return Settings(
        node_name=name,
        hostname=hostname,
        spool_dir=config.spool_dir_of(name, hostname),
        controllers=tuple((each.host, each.port) for each in controllers),
        bind=bind or every_address(config),
        port=own.slurmd_port,
        cluster_name=config.cluster_name,
        cpus=own.cpus,
        boards=own.boards,
        sockets=own.sockets,
        cores_per_socket=own.cores_per_socket,
        threads_per_core=own.threads_per_core,
        memory_mib=own.memory,
        tmp_disk_mib=own.tmp_disk,
        tmp_fs=config.tmp_fs_of(name, hostname),
        features=own.features,
        partitions=own.partitions,
        trusted_uids=frozenset({0, own_uid, *_uid_of(config.slurm_user)}),
        kill_wait_s=config.kill_wait,
        heartbeat_s=own.heartbeat_interval / 1000,
        message_timeout_s=float(config.message_timeout),
        most_tasks=config.max_tasks_per_node,
        connect_s=config.tcp_timeout or None,
        max_message=config.max_message_size,
        log_file=log_file,
        joins_with=joins_with,
        said=dynamic.settled,
        core_cpus=_core_cpus(config, own, name),
        shuts_down_on_reboot=config.shutdown_on_reboot,
        has_extern_steps=has_extern_steps(config),
        programs=programs_of(config),
        topology=address_variables(config.switches, name),
        node_addresses={each.name: (each.address or each.hostname or each.name, each.port) for each in config.nodes},
        **_resources(config, name, hostname, dynamic.node.gres or own.gres or usual_gres),
    )


def _core_cpus(config: Config, own: SlurmdConfig, name: str) -> tuple[tuple[int, ...], ...]:
    """The CPUs of each core that the controller gives out; none where tasks are not bound. Nodes with numbers of their
    own may share a machine, so for those the site must have named the plugin."""
    said = (own.cpus, own.sockets, own.cores_per_socket, own.threads_per_core)
    machine, node = inventory.core_cpus(), config.node(name)
    if not config.task_plugin or config.task_plugin == "task/none":
        return () if config.task_plugin or config.slurm_conf or any(said) else machine
    if any(said):
        sockets, threads = own.sockets or 1, own.threads_per_core or 1
        cores = sockets * (own.cores_per_socket or max((own.cpus or 1) // (sockets * threads), 1))
        return _as_declared(machine, cores, threads)
    if node is None:
        return machine
    threads = node.threads_per_core
    return _as_declared(machine, max(node.sockets * node.cores_per_socket, node.cpus // threads), threads)


def _as_declared(machine: tuple[tuple[int, ...], ...], cores: int, threads: int) -> tuple[tuple[int, ...], ...]:
    """The machine's first cores; its threads in their order where it has fewer cores, as under a mere `CPUs=128`."""
    cpus = [cpu for core in machine for cpu in core]
    if cores * threads > len(cpus):
        return ()
    if cores <= len(machine):
        return machine[:cores]
    return tuple(tuple(cpus[core * threads : (core + 1) * threads]) for core in range(cores))


def _resources(config: Config, name: str, hostname: str, gres: str | None) -> dict[str, Any]:
    """Its cards, and how jobs are kept to what is theirs. A slurm.conf that knows no GPUs leaves them to everybody."""
    folder, detects = programs_of(config).conf_dir, config.slurm_conf is None or GPU in (config.gres_types or "")
    machine = Machine(inventory.core_cpus())
    cards = cards_of(name, gres, folder, machine, detects=detects, as_slurmd=config.slurm_conf is not None)
    said = _cgroup_conf(Path(folder, CGROUP_CONF.file))
    confines = cgroups.confined(systemd_scope.job_cgroup_root())
    return {
        "equipment": Equipment(cards, "devices" in confines and said.get("ConstrainDevices", "").lower() not in _NO),
        "confines": confines,
        **strictness(config, name, said),
        "private_dirs": private_dirs(config, folder, name, hostname),
    }


def _cgroup_conf(path: Path) -> dict[str, str]:
    """Key -> text. A slip there would lift a limit unseen, so it raises ConfigError."""
    if not (path.is_file() and os.access(path, os.R_OK)):
        return {}
    return {key: each.value for key, each in read(str(path), CGROUP_CONF).checked().last().items()}


def release_text(version: int) -> str:
    """What a node says its version is: a release number as Slurm's, because programs compare it, e.g. '24.11.0'."""
    return f"{versions.name(version)}.0"


def _declared(config: Config, name: str) -> SlurmdConfig:
    """[flurm.slurmd], completed by what the node's own declaration says."""
    own, node = config.slurmd, config.node(name)
    if node is None:
        return own
    changes: dict[str, Any] = {"gres": own.gres or node.gres, "slurmd_port": port_of(config, name)}
    if config.config_overrides and own.cpus is None:
        changes |= {"cpus": node.cpus, "boards": node.boards, "sockets": node.sockets}
        changes |= {"cores_per_socket": node.cores_per_socket, "threads_per_core": node.threads_per_core}
        changes |= {"memory": node.real_memory_mib, "tmp_disk": node.tmp_disk_mib}
    return msgspec.structs.replace(own, **changes)


def _joining(own: SlurmdConfig, dynamic: DynamicNode, overrides: bool) -> SlurmdConfig:
    """The same, completed by the line that the node joins with."""
    node, changes = dynamic.node, dict[str, Any]()
    if dynamic.has_processors:
        changes |= {"cpus": node.cpus, "boards": node.boards, "sockets": node.sockets}
        changes |= {"cores_per_socket": node.cores_per_socket, "threads_per_core": node.threads_per_core}
    if overrides and "RealMemory" in dynamic.keys:
        changes["memory"] = node.real_memory_mib
    if overrides and "TmpDisk" in dynamic.keys:
        changes["tmp_disk"] = node.tmp_disk_mib
    return msgspec.structs.replace(own, **changes)


def _uid_of(user: str) -> tuple[int, ...]:
    try:
        return (int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid,)
    except KeyError:
        return ()
