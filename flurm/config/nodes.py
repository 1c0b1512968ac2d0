"""Builds node and partition records from parsed values, with Slurm's defaults for omitted ones.

Both flurm.toml and slurm.conf provide a mapping from attribute to parsed value. Host lists are already expanded, so
each call builds one record.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from flurm.config.machine import Machine
from flurm.config.records import Config, NodeConfig, PartitionConfig, SlurmdConfig

MAX_NODE_CPUS, MAX_NODE_MEMORY_MIB = 0xFFFF, 1 << 44
"""Per-node limits. More CPUs would overflow the node list's field, and more memory would overflow sums over nodes."""


def build_node(name: str, configured: Mapping[str, Any], port: int, warnings: list[str]) -> NodeConfig:
    """Build a node's configuration, filling in its CPU topology, host name, address and port.

    An inconsistent CPU count is either corrected with a warning or rejected. Raises ValueError with the expected value.
    """
    values = dict(configured)
    boards = int(values.get("boards", 1))
    per_board = values.pop("sockets_per_board", None)
    if per_board is not None:
        values["sockets"] = boards * per_board
    values |= _resolve_cpu_topology(name, values, warnings)
    if values["cpus"] > MAX_NODE_CPUS:
        raise ValueError(f"expected at most {MAX_NODE_CPUS} CPUs on a node, found {values['cpus']}")
    if values.get("real_memory_mib", 0) > MAX_NODE_MEMORY_MIB:
        raise ValueError(
            f"expected at most {MAX_NODE_MEMORY_MIB} MiB of memory on a node, found {values['real_memory_mib']}"
        )
    values.setdefault("hostname", name)
    values.setdefault("address", values["hostname"])
    values.setdefault("port", port)
    return NodeConfig(name=name, **values)


def _resolve_cpu_topology(name: str, values: Mapping[str, Any], warnings: list[str]) -> dict[str, int]:
    """Return consistent CPU, socket, core and thread counts, deriving the omitted ones as Slurm does."""
    cores, threads = int(values.get("cores_per_socket", 1)), int(values.get("threads_per_core", 1))
    cpus, sockets = values.get("cpus"), values.get("sockets")
    if sockets is None:
        sockets = max(int(cpus or 0) // (cores * threads), 1)
    total_cores = int(sockets) * cores
    total = total_cores * threads
    if cpus not in (None, total_cores, total):
        if cpus == sockets:
            raise ValueError(
                f"the CPU count must equal the node's number of cores ({total_cores}) or threads ({total})"
            )
        warnings.append(
            f"node {name}: the CPU count {cpus} matches neither its {total_cores} cores nor its {total} threads; "
            f"using {total}"
        )
        cpus = total
    return {
        "cpus": int(cpus or total),
        "sockets": int(sockets),
        "cores_per_socket": cores,
        "threads_per_core": threads,
    }


def without_detected_topology(slurmd: SlurmdConfig, machine: Machine) -> SlurmdConfig:
    """Unset the socket, core and thread counts of [flurm.slurmd] if they only repeat the hardware.

    The omitted counts are then still detected. `cpus` always declares a topology of its own, as CPUs= does in
    slurm.conf.
    """
    keys = ("sockets", "cores_per_socket", "threads_per_core")
    if slurmd.cpus is None and all(getattr(slurmd, key) in (None, getattr(machine, key)) for key in keys):
        return msgspec.structs.replace(slurmd, **dict.fromkeys(keys))
    return slurmd


def build_local_node(machine: Machine, slurmd: SlurmdConfig, controller_host: str, warnings: list[str]) -> NodeConfig:
    """Build the local node's configuration from its hardware and the overrides in [flurm.slurmd]."""
    topology = {
        "cpus": slurmd.cpus,
        "sockets": slurmd.sockets,
        "cores_per_socket": slurmd.cores_per_socket,
        "threads_per_core": slurmd.threads_per_core,
    }
    values: dict[str, Any] = {key: value for key, value in topology.items() if value is not None}
    if not values:
        values = {key: getattr(machine, key) for key in topology}
    memory = machine.memory_mib if slurmd.memory is None else slurmd.memory
    values |= {"boards": slurmd.boards or 1, "real_memory_mib": memory}
    values |= {"tmp_disk_mib": machine.tmp_disk_mib if slurmd.tmp_disk is None else slurmd.tmp_disk}
    values |= {"features": slurmd.features, "gres": slurmd.gres, "weight": slurmd.weight}
    is_ipv6_only = ":" in controller_host and controller_host != "::"  # Such a host may have no 127.0.0.1.
    values |= {"hostname": machine.hostname, "address": "::1" if is_ipv6_only else "127.0.0.1"}
    return build_node(slurmd.node_name, values, slurmd.slurmd_port, warnings)


def controller_memory_mib(machine_memory_mib: int) -> int:
    """Return the memory that jobs must leave to the controller on a host that may run one."""
    return min(1024, machine_memory_mib // 8)


def with_local_node(slurmd: SlurmdConfig, partition: PartitionConfig) -> PartitionConfig:
    """Return the partition with the local node added if [flurm.slurmd] lists the partition."""
    if partition.name not in slurmd.partitions or slurmd.node_name in partition.nodes:
        return partition
    return msgspec.structs.replace(partition, nodes=(*partition.nodes, slurmd.node_name))


def drop_invalid_default_time(partition: PartitionConfig, warnings: list[str]) -> PartitionConfig:
    """Return the partition without its DefaultTime if that exceeds MaxTime, as Slurm does, and warn."""
    limit, default = partition.max_time, partition.default_time
    if limit is None or default is None or default <= limit:
        return partition
    warnings.append(f"partition {partition.name}: DefaultTime is ignored because it exceeds MaxTime")
    return msgspec.structs.replace(partition, default_time=None)


def build_default_partition(config: Config) -> PartitionConfig:
    """Build the partition of a cluster that configures none, with all nodes and the cluster's time limits.

    It is named debug, as in Slurm's sample configuration, so that examples from tutorials work.
    """
    return PartitionConfig(
        name="debug",
        nodes=tuple(node_config.name for node_config in config.nodes),
        all_nodes=True,
        default=True,
        default_time=config.default_time_limit,
        max_time=config.max_time_limit,
        disable_root_jobs=config.disable_root_jobs,
    )


def default_memory_per_cpu(nodes: Sequence[NodeConfig]) -> int | None:
    """Return the MiB per CPU at which every CPU of every node can run a job, or None without nodes."""
    return min((max(node_config.real_memory_mib // node_config.cpus, 1) for node_config in nodes), default=None)
