"""Builds the records of nodes and partitions from the values that a file gave, with Slurm's rules for what is left out.

Both files come here with the same shape: attribute -> parsed value. Names are expanded before, so that each call
makes exactly one record.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from flurm.config.machine import Machine
from flurm.config.records import Config, NodeConfig, PartitionConfig, SlurmdConfig

MOST_CPUS, MOST_MEMORY_MIB = 0xFFFF, 1 << 44
"""Of a node: more CPUs no list of nodes holds, more memory no sum over them."""


def node(name: str, given: Mapping[str, Any], port: int, warnings: list[str]) -> NodeConfig:
    """Return the node called name; processors that do not add up are put right with a warning, or refused.

    Raises ValueError with what would be right.
    """
    values = dict(given)
    boards = int(values.get("boards", 1))
    per_board = values.pop("sockets_per_board", None)
    if per_board is not None:
        values["sockets"] = boards * per_board
    values |= _processors(name, values, warnings)
    if values["cpus"] > MOST_CPUS:
        raise ValueError(f"expected at most {MOST_CPUS} CPUs on a node, found {values['cpus']}")
    if values.get("real_memory_mib", 0) > MOST_MEMORY_MIB:
        raise ValueError(
            f"expected at most {MOST_MEMORY_MIB} MiB of memory on a node, found {values['real_memory_mib']}"
        )
    values.setdefault("hostname", name)
    values.setdefault("address", values["hostname"])
    values.setdefault("port", port)
    return NodeConfig(name=name, **values)


def _processors(name: str, given: Mapping[str, Any], warnings: list[str]) -> dict[str, int]:
    cores, threads = int(given.get("cores_per_socket", 1)), int(given.get("threads_per_core", 1))
    cpus, sockets = given.get("cpus"), given.get("sockets")
    if sockets is None:
        sockets = max(int(cpus or 0) // (cores * threads), 1)
    found_cores = int(sockets) * cores
    total = found_cores * threads
    if cpus not in (None, found_cores, total):
        if cpus == sockets:
            raise ValueError(
                f"the CPU count must equal the node's number of cores ({found_cores}) or threads ({total})"
            )
        warnings.append(
            f"node {name}: the CPU count {cpus} matches neither its {found_cores} cores nor its {total} threads; "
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
    """Unset socket, core and thread counts that only repeat the hardware, so that the omitted ones are still detected.

    `cpus` always declares a topology of its own, as CPUs= does in slurm.conf.
    """
    keys = ("sockets", "cores_per_socket", "threads_per_core")
    if slurmd.cpus is None and all(getattr(slurmd, key) in (None, getattr(machine, key)) for key in keys):
        return msgspec.structs.replace(slurmd, **dict.fromkeys(keys))
    return slurmd


def local_node(machine: Machine, slurmd: SlurmdConfig, controller_host: str, warnings: list[str]) -> NodeConfig:
    """Return this host as a node: its hardware, with what [flurm.slurmd] says laid over it."""
    shape = {
        "cpus": slurmd.cpus,
        "sockets": slurmd.sockets,
        "cores_per_socket": slurmd.cores_per_socket,
        "threads_per_core": slurmd.threads_per_core,
    }
    given: dict[str, Any] = {key: value for key, value in shape.items() if value is not None}
    if not given:
        given = {key: getattr(machine, key) for key in shape}
    memory = machine.memory_mib if slurmd.memory is None else slurmd.memory
    given |= {"boards": slurmd.boards or 1, "real_memory_mib": memory}
    given |= {"tmp_disk_mib": machine.tmp_disk_mib if slurmd.tmp_disk is None else slurmd.tmp_disk}
    given |= {"features": slurmd.features, "gres": slurmd.gres, "weight": slurmd.weight}
    is_ipv6_alone = ":" in controller_host and controller_host != "::"  # such a host may have no 127.0.0.1
    given |= {"hostname": machine.hostname, "address": "::1" if is_ipv6_alone else "127.0.0.1"}
    return node(slurmd.node_name, given, slurmd.slurmd_port, warnings)


def joined_by(slurmd: SlurmdConfig, partition: PartitionConfig) -> PartitionConfig:
    """Return the partition with this host's node, where [flurm.slurmd] says that it belongs there."""
    if partition.name not in slurmd.partitions or slurmd.node_name in partition.nodes:
        return partition
    return msgspec.structs.replace(partition, nodes=(*partition.nodes, slurmd.node_name))


def settled(partition: PartitionConfig, warnings: list[str]) -> PartitionConfig:
    """A partition without a default time limit that is beyond its own, which Slurm drops."""
    limit, default = partition.max_time, partition.default_time
    if limit is None or default is None or default <= limit:
        return partition
    warnings.append(f"partition {partition.name}: DefaultTime is ignored because it exceeds MaxTime")
    return msgspec.structs.replace(partition, default_time=None)


def only_partition(config: Config) -> PartitionConfig:
    """Return the partition of a cluster that configures none: every node, the cluster's time limits.

    It is called debug because Slurm's sample configuration calls it so: what people copy from tutorials then runs.
    """
    return PartitionConfig(
        name="debug",
        nodes=tuple(each.name for each in config.nodes),
        all_nodes=True,
        default=True,
        default_time=config.default_time_limit,
        max_time=config.max_time_limit,
        disable_root_jobs=config.disable_root_jobs,
    )


def shared_memory_per_cpu(nodes: Sequence[NodeConfig]) -> int | None:
    """Return the memory per CPU, in MiB, that lets every CPU of the poorest node run a job; None without nodes."""
    return min((max(each.real_memory_mib // each.cpus, 1) for each in nodes), default=None)
