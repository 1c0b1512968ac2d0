"""srun's role in MPI process wire-up.

With PMI-2, srun collects each node's key-value pairs at a fence and broadcasts them to all nodes
(`flurm.node.stepd.pmi`). With PMIx, the nodes exchange them directly.
"""

import socket
import struct
import threading
import time
from itertools import groupby

import protocol.messages.interactive as wire
from flurm.client.steps.diagnostics import CommandLog
from flurm.client.steps.node_client import NodeClient
from flurm.client.steps.ports import listen
from flurm.config.records import Config
from flurm.net.rpc import receive
from protocol.constants import NO_VAL, MessageType
from protocol.hostlist import expand
from protocol.pmi import MAX_KVS_BYTES
from protocol.versions import Version

PLUGINS = {"none": 101, "pmi2": 102, "pmix": 106}
_FENCE_HEADER = struct.Struct(">HII")


def plugin_id(mpi_type: str, version: int) -> int:
    """Return the MPI plugin ID that slurmd expects. Since 23.11 there is no plugin for `none`."""
    return NO_VAL if mpi_type == "none" and version >= Version.V23_11 else PLUGINS[mpi_type]


def check_layout(mpi_type: str, layout: wire.StepLayout, log: CommandLog) -> None:
    """Raise CommandError if MPI components share a node, which has only one server per step."""
    if mpi_type != "none" and len(set(expand(layout.node_list))) < layout.node_cnt:
        raise log.make_error(
            f"--mpi={mpi_type} requires the components of a heterogeneous step to run on different nodes; use "
            "--mpi=none or --nodelist"
        )


def prepare(
    mpi_type: str, step: wire.StepId, layout: wire.StepLayout, nodes: NodeClient, config: Config
) -> dict[str, str]:
    """Start any server that the MPI type needs, and return the variables for the step's nodes."""
    node_of = {task: node for node, tasks in enumerate(layout.tids) for task in tasks}
    runs = groupby(node_of[task] for task in sorted(node_of))
    mapping = f"(vector,{','.join(f'({node},1,{len(list(tasks))})' for node, tasks in runs)})"
    env = {"SLURM_MPI_TYPE": mpi_type}
    if mpi_type == "pmi2":
        address = f"{config.slurmd_spool_dir or '/var/spool/slurmd'}/sock.pmi2.{step.job_id}.{step.step_id}"
        port = listen(config, _FenceCollector(nodes, address).handle_connection)
        env |= {
            "SLURM_PMI2_SRUN_PORT": str(port),
            "SLURM_PMI2_STEP_NODES": layout.node_list or "",
            "SLURM_PMI2_PROC_MAPPING": mapping,
        }
    return env | ({"SLURM_PMIX_MAPPING_SERV": mapping} if mpi_type == "pmix" else {})


class _FenceCollector:
    """A collector of the next PMI-2 fence, which stores (nodes represented, data) for each sender."""

    def __init__(self, nodes: NodeClient, address: str) -> None:
        """Prepare to collect the first PMI-2 fence from a step's `nodes`.

        `address` is the path of the step's PMI-2 socket on each node, to which the results are forwarded.
        """
        self._nodes, self._address = nodes, address
        self._sequence = 1
        self._received: dict[int, tuple[int, bytes]] = {}
        self._lock = threading.Lock()

    def handle_connection(self, connection: socket.socket) -> None:
        """Receive one node's fence data, and broadcast the result once all nodes have contributed."""
        data = receive(connection, time.monotonic() + (connection.gettimeout() or 0), MAX_KVS_BYTES) or b""
        try:
            command, node, name_length = _FENCE_HEADER.unpack_from(data)
            offset = _FENCE_HEADER.size + name_length
            count, sequence = struct.unpack_from(">II", data, offset)
        except struct.error:
            return
        with self._lock:
            if command or sequence != self._sequence or node >= len(self._nodes.names):
                return
            self._received[node] = count, data[offset + 8 :]
            if sum(count for count, _ in self._received.values()) < len(self._nodes.names):
                return
            payload = struct.pack(">HI", 1, sequence) + b"".join(pairs for _, pairs in self._received.values())
            self._received, self._sequence = {}, sequence + 1
        self._nodes.request_all(
            MessageType.REQUEST_FORWARD_DATA, wire.ForwardData(self._address, len(payload), payload)
        )
