"""The documented calls about nodes: how they are, what is free on them, why one does not register."""

from __future__ import annotations

import difflib
import time
from typing import Any

from actors.net import agent
from flurm.bridge.shown.nodes import marks_of
from flurm.console.part import Part
from flurm.console.refused import Refused
from flurm.core.places.free import Free
from flurm.core.records.bits import bits_of
from flurm.core.records.cluster import Cluster
from flurm.core.records.enums import NodeFlag, NodeState
from flurm.core.records.gres import GPU
from flurm.core.records.nodes import Node
from flurm.core.reservations import access
from protocol.constants import NodeStateFlag

__all__ = ["NodeManagerCalls"]

REGISTERS_S = 5.0
POLL_S = 0.1


class NodeManagerCalls(Part):
    """Nodes."""

    def list_nodes(self) -> list[dict[str, Any]]:
        """List the nodes with their state, allocated CPUs and memory, and down or drain reason."""
        cluster = self._cluster
        marks = marks_of(cluster)
        return [_node_row(cluster.nodes[name], marks.get(name, 0)) for name in cluster.node_order]

    def available_resources(self) -> dict[str, Any]:
        """Return the free CPUs, memory and GPUs outside reservations, in total and per node."""
        cluster = self._cluster
        free = _unreserved(cluster)
        rows = [_free_row(free, index) for index in bits_of(free.usable)]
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
            raise Refused(f"{name} is a node list; specify one node at a time")
        if node is None:
            near = difflib.get_close_matches(name, cluster.nodes, 1)
            hint = f"; did you mean {near[0]}?" if near else ""
            raise Refused(f"no node {name} is configured{hint}")
        if node.state is NodeState.FUTURE:
            return f"{name} is a FUTURE node: run `scontrol update nodename={name} state=resume` once it is installed."
        if node.is_off:
            return f"{name} is powered down: run `scontrol update nodename={name} state=power_up` to power it up."
        said = [f"{name} is configured at {node.address or node.hostname or name}, port {node.port}."]
        answers: list[agent.Sent] = []
        before_s = self._system.env.published.registered_s.get(name)
        agent.carry_out(agent.Task(agent.Kind.REGISTER, name), 0, cluster, self._system.env, answers.append)
        if not answers[0].done:
            said += f"The node daemon does not answer: {answers[0].error}.", _advice_for_a_silent(node)
        else:
            said.append(f"The node daemon answered the request to register ({answers[0].duration_us / 1000:.1f} ms).")
            said.append(self._await_registration(name, before_s))
            node = self._cluster.nodes.get(name, node)
            state = _state(node, marks_of(self._cluster).get(name, 0))
            said.append(f"The node's state is {state}{f': {node.reason}' if node.reason else ''}.")
        doubt = self._system.env.failures.lasting().get("nodes", "")
        return "\n".join(
            [*said, f"Problem reported within the last minute: {doubt}."] if doubt.startswith(f"{name}: ") else said
        )

    def _await_registration(self, name: str, before_s: float | None) -> str:
        """The daemon registers by a connection of its own, which may fail where the question has not."""
        published, deadline_s = self._system.env.published, time.monotonic() + REGISTERS_S
        if not published.in_charge:
            return (
                "To see whether the node registers, run this command on the leader "
                f"({published.leader or 'none is elected'})."
            )
        while published.registered_s.get(name) == before_s:
            if time.monotonic() > deadline_s:
                return (
                    f"No registration arrived within {REGISTERS_S:.0f} s. The daemon may be unable to reach the "
                    "controller, or may be running under another node name. Check its log, and run `flurm doctor` on "
                    "both hosts."
                )
            time.sleep(POLL_S)
        time.sleep(POLL_S)  # for what follows from it to be committed
        return "The node has registered."


def _unreserved(cluster: Cluster) -> Free:
    free = Free.of(cluster)
    for each in (each for each in cluster.reservations.values() if each.has_begun):
        if not each.cores:
            free.usable &= ~access.nodes_of(cluster, each)
        for index, cores in access.cores_of(cluster, each).items():
            free.close(index, cores)
        for index, grants in access.grants_of(cluster, each).items():
            free.grant(index, grants)
    return free


def _free_row(free: Free, index: int) -> dict[str, Any]:
    node = free.layout.nodes[index]
    return {
        "node": node.name,
        "cpus": free.core_counts[index] * node.cpus_per_core,
        "memory_mib": free.memory[index],
        "gpus": sum(each.count for each in free.stock(index) if each.name == GPU),
    }


def _advice_for_a_silent(node: Node) -> str:
    ask = (
        "Check that flurmd or slurmd is running on the node, its name resolves, its port is open, and it has the same "
        "munge.key."
    )
    is_booting = node.flags & (NodeFlag.POWERING_UP | NodeFlag.REBOOT_ISSUED)
    return f"The node may still be booting. {ask}" if is_booting else ask


def _state(node: Node, marks: int) -> str:
    reservation = "MAINT" if marks & NodeStateFlag.MAINT else "RESERVED" if marks & NodeStateFlag.RES else None
    plan = "PLANNED" if marks & NodeStateFlag.PLANNED else None
    return "+".join(filter(None, [node.shown_state.name, *(flag.name for flag in node.flags), reservation, plan]))


def _node_row(node: Node, marks: int) -> dict[str, Any]:
    return {
        "node": node.name,
        "state": _state(node, marks),
        "cpus": f"{node.taken_cpus}/{node.cpus}",
        "memory_mib": f"{node.used.memory_mib}/{node.real_memory_mib}",
        "jobs": len(node.jobs),
        "reason": node.reason,
    }
