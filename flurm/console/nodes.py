"""Console calls that list nodes and free resources, and diagnose node registration."""

import difflib
import time
from typing import Any

from flurm.bridge.info.nodes import derived_node_flags
from flurm.console.base import ConsoleObject
from flurm.console.refused import CallRefusedError
from flurm.console.views import Use, describe_node, format_node_state
from flurm.controller.agent import node_rpcs
from flurm.core.records.bits import bit_indexes
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.gres import GPU, count_gpus, gres_totals
from flurm.core.records.nodes import Node
from flurm.core.reservations import access
from flurm.core.select.free_resources import FreeResources

REGISTRATION_TIMEOUT_S = 5.0
POLL_S = 0.1


class NodeManagerCalls(ConsoleObject):
    """The console's `node_manager` object, which lists and diagnoses nodes."""

    def list_nodes(self) -> list[dict[str, Any]]:
        """List the nodes with their state, allocated CPUs and memory, and down or drain reason."""
        cluster = self._cluster
        extra_flags = derived_node_flags(cluster)
        return [_node_row(cluster.nodes[name], extra_flags) for name in cluster.node_order]

    def available_resources(self) -> dict[str, Any]:
        """Return the free CPUs, memory and GPUs outside reservations, in total and per node."""
        cluster = self._cluster
        free = _free_outside_reservations(cluster)
        rows = [_free_row(free, index) for index in bit_indexes(free.usable)]
        return {
            "usable_nodes": len(rows),
            "nodes": sum(node.state is not NodeState.FUTURE for node in cluster.nodes.values()),
            "free_cpus": sum(row["cpus"] for row in rows),
            "free_cores": free.cores_in(free.usable),
            "free_memory_mib": sum(row["memory_mib"] for row in rows),
            "free_gpus": sum(row["gpus"] for row in rows),
            "by_node": rows,
        }

    def register_test(self, name: str) -> str:
        """Ask a node daemon to register, and report which step fails."""
        cluster = self._cluster
        node = cluster.nodes.get(name)
        if node is None and ("[" in name or "," in name):
            raise CallRefusedError(f"{name} is a node list; specify one node at a time")
        if node is None:
            matches = difflib.get_close_matches(name, cluster.nodes, 1)
            hint = f"; did you mean {matches[0]}?" if matches else ""
            raise CallRefusedError(f"no node {name} is configured{hint}")
        if node.state is NodeState.FUTURE:
            return f"{name} is a FUTURE node: run `scontrol update nodename={name} state=resume` once it is installed."
        if node.is_powered_off:
            return f"{name} is powered down: run `scontrol update nodename={name} state=power_up` to power it up."
        lines = [f"{name} is configured at {node.address or node.hostname or name}, port {node.port}."]
        results: list[node_rpcs.TaskResult] = []
        before_s = self._system.env.published.registered_s.get(name)
        node_rpcs.run_task(
            node_rpcs.AgentTask(node_rpcs.TaskKind.REGISTER, name), 0, cluster, self._system.env, results.append
        )
        if not results[0].done:
            lines += f"The node daemon does not answer: {results[0].error}.", _unresponsive_node_advice(node)
        else:
            lines.append(f"The node daemon answered the request to register ({results[0].duration_us / 1000:.1f} ms).")
            lines.append(self._await_registration(name, before_s))
            node = self._cluster.nodes.get(name, node)
            state = format_node_state(_full_state(node, derived_node_flags(self._cluster)))
            lines.append(f"The node's state is {state}{f': {node.reason}' if node.reason else ''}.")
        problem = self._system.env.failures.current_problems().get("nodes", "")
        return "\n".join(
            [*lines, f"Problem reported within the last minute: {problem}."]
            if problem.startswith(f"{name}: ")
            else lines
        )

    def _await_registration(self, name: str, before_s: float | None) -> str:
        """Wait for a registration newer than `before_s`, and return a sentence about the outcome.

        The daemon registers over its own connection, which can fail even if the request reached it.
        """
        published, deadline_s = self._system.env.published, time.monotonic() + REGISTRATION_TIMEOUT_S
        if not published.is_active_leader:
            return (
                "To see whether the node registers, run this command on the leader "
                f"({published.leader or 'none is elected'})."
            )
        while published.registered_s.get(name) == before_s:
            if time.monotonic() > deadline_s:
                return (
                    f"No registration arrived within {REGISTRATION_TIMEOUT_S:.0f} s. The daemon may be "
                    "unable to reach the "
                    "controller, or may be running under another node name. Check its log, and run `flurm doctor` on "
                    "both hosts."
                )
            time.sleep(POLL_S)
        time.sleep(POLL_S)  # Let the resulting state change commit.
        return "The node has registered."


def _free_outside_reservations(cluster: Cluster) -> FreeResources:
    """Return the unallocated resources, minus the nodes, cores and GRES of started reservations."""
    free = FreeResources.from_cluster(cluster)
    for reservation in (reservation for reservation in cluster.reservations.values() if reservation.has_begun):
        if not reservation.cores:
            free.usable &= ~access.reserved_node_mask(cluster, reservation)
        for index, cores in access.reserved_cores(cluster, reservation).items():
            free.block_cores(index, cores)
        for index, grants in access.reserved_devices(cluster, reservation).items():
            free.grant(index, grants)
    return free


def _free_row(free: FreeResources, index: int) -> dict[str, Any]:
    """Return the free CPUs, memory and GPUs of the node at `index`."""
    node = free.layout.nodes[index]
    return {
        "node": node.name,
        "cpus": free.core_counts[index] * node.cpus_per_core,
        "memory_mib": free.memory[index],
        "gpus": sum(gres.count for gres in free.devices_on(index) if gres.name == GPU),
    }


def _unresponsive_node_advice(node: Node) -> str:
    """Return what an administrator should check when a node's daemon does not answer."""
    advice = (
        "Check that flurmd or slurmd is running on the node, its name resolves, its port is open, and it has the same "
        "munge.key."
    )
    is_booting = node.flags & (NodeFlag.POWERING_UP | NodeFlag.REBOOT_ISSUED)
    return f"The node may still be booting. {advice}" if is_booting else advice


def _full_state(node: Node, extra_flags: dict[str, int]) -> int:
    """Return a node's state with its own flags and those that `derived_node_flags` has found."""
    return int(node.display_state) | int(node.flags) | extra_flags.get(node.name, 0)


def _node_row(node: Node, extra_flags: dict[str, int]) -> dict[str, Any]:
    return describe_node(
        node.name,
        _full_state(node, extra_flags),
        gpus=Use(count_gpus(node.used_gres), gres_totals(node.devices)[GPU]),
        cpus=Use(node.occupied_cpus, node.cpus),
        memory_mib=Use(node.used.memory_mib, node.real_memory_mib),
        jobs=len(node.jobs),
        reason=node.reason,
    )
