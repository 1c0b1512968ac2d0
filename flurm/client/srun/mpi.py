"""srun's part in how the tasks of MPI programs find each other: with PMI-2 it collects what the nodes have at a fence,
and sends all of it to each (`flurm.node.pmi`). With PMIx the nodes do that among themselves."""

from __future__ import annotations

import socket
import struct
import threading
import time
from itertools import groupby

from flurm.client.steps.nodes import Nodes
from flurm.client.steps.ports import listen
from flurm.client.steps.voice import Voice
from flurm.config import Config
from flurm.net.rpc import receive
from flurm.node.pmi import MOST_BYTES
from protocol import messages as wire
from protocol.constants import NO_VAL, MessageType
from protocol.hostlist import expand
from protocol.versions import Version

__all__ = ["PLUGINS", "check", "plugin_id", "prepare"]

PLUGINS = {"none": 101, "pmi2": 102, "pmix": 106}
_BEFORE_NAME = struct.Struct(">HII")


def plugin_id(kind: str, version: int) -> int:
    """By which Slurm's slurmd knows it; later releases have no plugin for none."""
    return NO_VAL if kind == "none" and version >= Version.V23_11 else PLUGINS[kind]


def check(kind: str, layout: wire.StepLayout, voice: Voice) -> None:
    """A node knows one server for each step. Raises CommandError."""
    if kind != "none" and len(set(expand(layout.node_list))) < layout.node_cnt:
        raise voice.failure(
            f"--mpi={kind} requires the components of a heterogeneous step to run on different nodes; use "
            "--mpi=none or --nodelist"
        )


def prepare(kind: str, step: wire.StepId, layout: wire.StepLayout, nodes: Nodes, config: Config) -> dict[str, str]:
    """Begin to serve what a step of this kind needs; the variables that tell its nodes."""
    node_of = {task: node for node, tasks in enumerate(layout.tids) for task in tasks}
    runs = groupby(node_of[task] for task in sorted(node_of))
    mapping = f"(vector,{','.join(f'({node},1,{len(list(tasks))})' for node, tasks in runs)})"
    told = {"SLURM_MPI_TYPE": kind}
    if kind == "pmi2":
        address = f"{config.slurmd_spool_dir or '/var/spool/slurmd'}/sock.pmi2.{step.job_id}.{step.step_id}"
        port = listen(config, _Fences(nodes, address).hear)
        told |= {
            "SLURM_PMI2_SRUN_PORT": str(port),
            "SLURM_PMI2_STEP_NODES": layout.node_list or "",
            "SLURM_PMI2_PROC_MAPPING": mapping,
        }
    return told | ({"SLURM_PMIX_MAPPING_SERV": mapping} if kind == "pmix" else {})


class _Fences:
    """What has come for the next fence, by the node that has sent it for so many."""

    def __init__(self, nodes: Nodes, address: str) -> None:
        self._nodes, self._address = nodes, address
        self._number = 1
        self._come: dict[int, tuple[int, bytes]] = {}
        self._guard = threading.Lock()

    def hear(self, connection: socket.socket) -> None:
        """Take a node's part, and end the fence with the last."""
        data = receive(connection, time.monotonic() + (connection.gettimeout() or 0), MOST_BYTES) or b""
        try:
            kind, node, name_length = _BEFORE_NAME.unpack_from(data)
            at = _BEFORE_NAME.size + name_length
            count, number = struct.unpack_from(">II", data, at)
        except struct.error:
            return
        with self._guard:
            if kind or number != self._number or node >= len(self._nodes.names):
                return
            self._come[node] = count, data[at + 8 :]
            if sum(count for count, _ in self._come.values()) < len(self._nodes.names):
                return
            everything = struct.pack(">HI", 1, number) + b"".join(pairs for _, pairs in self._come.values())
            self._come, self._number = {}, number + 1
        self._nodes.ask_all(
            MessageType.REQUEST_FORWARD_DATA, wire.ForwardData(self._address, len(everything), everything)
        )
