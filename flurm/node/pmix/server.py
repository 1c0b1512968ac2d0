"""A step's PMIx server process on this node, and the stepd's handle on it.

The server is killed with the rest of the step. It sends JSON messages to the stepd:

    {"variables": {...}}               the environment for the next local task, in task order
    {"task": 3, "takes_part": true}    the task has connected; false means that it has finalized
    {"fault": "..."}                   the step cannot start, or must be terminated on all nodes
"""

import contextlib
import encodings.idna  # noqa: F401  # socket imports it lazily, when the user may be unable to read it.
import json
import os
import resource
import select
import signal
import socket
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from flurm.node import scratch
from flurm.node.cgroups import Cgroup
from flurm.node.event_loop import EventLoop, wait_readable
from flurm.node.pmix.fences import FenceClient, FenceHub, pin_for
from flurm.node.pmix.library import PmixError, PmixInfo, PmixLibrary, Rank, UInt16
from flurm.node.pmix.modex import ModexClient, ModexServer
from flurm.node.stepd import helper_processes, task

if TYPE_CHECKING:
    from flurm.node.launch.plan_types import PmixSection, SrunPlan


SRUN_TIMEOUT_S = 2.0


class PmixServer:
    """The stepd's handle on a PMIx server process, which the constructor starts.

    Tasks can start once `variables` has an entry for each of them.
    """

    def __init__(
        self, loop: EventLoop, plan: SrunPlan, cgroup: Cgroup | None, abort_step: Callable[[str], None]
    ) -> None:
        """Fork a step's PMIx server process as the job's user, and watch its messages on `loop`.

        `abort_step` is called with the reason if the server fails or a task aborts.
        """
        self.variables: list[dict[str, str]] = []
        self._connected_tasks: set[int] = set()
        self._is_listening = True
        self._loop, self._abort_step, self._task_count = loop, abort_step, len(plan["tasks"])
        self._channel, server_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with server_end:
            self.pid = helper_processes.fork_as_user(
                plan, cgroup, partial(_run_server, plan, server_end), server_end.fileno()
            )
        loop.watch(self._channel.fileno(), select.POLLIN, self._read_messages)

    @property
    def is_ready(self) -> bool:
        """Whether the server has registered all local tasks."""
        return len(self.variables) == self._task_count

    def is_unfinalized(self, task_id: int) -> bool:
        """Return whether a task connected but never finalized, which would leave the others waiting for it."""
        self._read_messages()
        return self._is_listening and task_id in self._connected_tasks

    def _read_messages(self, events: int = 0) -> None:
        """Handle all pending messages from the PMIx server process without blocking. `events` is unused."""
        while self._is_listening and wait_readable([self._channel.fileno()], 0):
            self._read_message()

    def _read_message(self) -> None:
        """Handle one message from the PMIx server process: a task's variables or state, or a failure.

        A failure, an invalid message or end of file ends the reading. The step is aborted if the server reported a
        failure or was not ready yet.
        """
        message = None
        with contextlib.suppress(OSError, ValueError):
            message = json.loads(self._channel.recv(task.MESSAGE_BYTES))
        match message:
            case {"variables": dict(variables)} if not self.is_ready:
                self.variables.append(variables)
                return
            case {"task": int(task_id), "takes_part": bool(is_connected)}:
                (self._connected_tasks.add if is_connected else self._connected_tasks.discard)(task_id)
                return
            case {"fault": str(text)}:
                self._abort_step(f"mpi/pmix: {text}")
            case _ if not self.is_ready:
                self._abort_step("mpi/pmix: the PMIx server exited before it was ready")
        self._is_listening = False
        self._loop.unwatch(self._channel.fileno())


def _run_server(plan: SrunPlan, channel: socket.socket) -> None:
    """Run the PMIx server process. Signals are blocked, since those sent to the step are for its tasks."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    layout = plan["srun"]["pmix"]
    assert layout is not None
    site_variables = layout.get("environment", {})
    os.environ.update(
        {name: value for name, value in (plan["environment"] | site_variables).items() if name.startswith("PMIX_MCA_")}
    )

    def report_failure(text: str) -> None:
        """Send the stepd a PMIx error message, which makes it abort the step."""
        channel.send(json.dumps({"fault": text[:1000]}).encode())

    def report_client_state(rank: int, is_connected: bool) -> None:
        """Tell the stepd that a task has connected to the PMIx server, or has finalized if False."""
        channel.send(json.dumps({"task": rank, "takes_part": is_connected}).encode())

    try:
        library = _start_library(plan, report_failure, report_client_state)
        for task_plan in plan["tasks"]:
            channel.send(json.dumps({"variables": site_variables | library.register_client(task_plan["id"])}).encode())
        if len(layout["nodes"]) > 1:
            ModexServer(layout, plan["node_id"], library.read_local)
    except (PmixError, OSError) as error:
        report_failure(str(error))
    channel.recv(1)


def _start_library(
    plan: SrunPlan, fail: Callable[[str], None], on_client_state: Callable[[int, bool], None]
) -> PmixLibrary:
    """Start libpmix for the step. On the first of several nodes, also serve the other nodes' fences.

    `fail` receives the reason to abort the step. `on_client_state` receives a rank and whether it connected or
    finalized.
    """
    layout, directory = plan["srun"]["pmix"], scratch.path_of(plan)
    assert layout is not None
    secret = bytes.fromhex(layout["secret"])
    node_of = {rank: node for node, ranks in enumerate(layout["ranks"]) for rank in ranks}
    scratch.create(plan)
    os.chdir(directory)
    if plan["node_id"] == 0 and len(layout["nodes"]) > 1:
        FenceHub(secret, identity=layout.get("identity", ""))
    client = FenceClient(layout["hub"], secret, fail, pin_for(layout, layout["hub"]))
    modex = ModexClient(layout, node_of)

    def complete_fence(nodes: int, on_complete: Callable[[bytes], None], data: bytes) -> None:
        """Deliver the data of a fence. A fence of all nodes shows that they have all started."""
        if nodes == len(layout["nodes"]):
            modex.mark_all_started()
        on_complete(data)

    def fence(ranks: list[int], data: bytes, on_complete: Callable[[bytes], None]) -> None:
        """Complete a single-node PMIx fence immediately, or send a wider one to the step's first node."""
        node_ids = {node_of.get(rank) for rank in ranks}
        nodes = len(layout["nodes"]) if None in node_ids else len(node_ids)  # An unknown rank is the wildcard.
        if nodes == 1:
            on_complete(data)
        else:
            client.enter(ranks, nodes, data, partial(complete_fence, nodes, on_complete))

    def abort(rank: int, status: int, text: str) -> None:
        """Report a task's PMIx abort to srun and to the stepd."""
        _send_abort_status(plan, status)
        fail(f"task {rank} has aborted the step with status {status}: {text}")

    def on_refusal(rank: int, call: str) -> None:
        """Abort a step of several tasks. Open MPI returns the error to one task and leaves the others waiting."""
        if len(node_of) > 1:
            fail(f"task {rank} has called {call}, which srun does not support; start the program with mpirun instead")

    server_info: PmixInfo = [
        ("pmix.srvr.tmpdir", directory),
        ("pmix.sys.tmpdir", directory),
        ("pmix.hname", plan["node"]),
    ]
    library = PmixLibrary(
        f"slurm.pmix.{plan['job_id']}.{plan['step']}",
        server_info,
        fence,
        abort,
        on_client_state,
        modex.fetch,
        layout.get("library", ""),
        on_refusal,
    )
    library.register_namespace(len(plan["tasks"]), _namespace_info(plan, layout, library))
    return library


def _send_abort_status(plan: SrunPlan, status: int) -> None:
    """Send the exit status of a PMIx_Abort to Slurm's srun, which echoes it and exits with it."""
    with contextlib.suppress(OSError, KeyError, ValueError, OverflowError):
        address = plan["srun"]["host"], int(plan["environment"]["SLURM_PMIXP_ABORT_AGENT_PORT"])
        with socket.create_connection(address, SRUN_TIMEOUT_S) as srun:
            srun.sendall(status.to_bytes(4, signed=True))
            srun.recv(4)


def _namespace_info(plan: SrunPlan, layout: PmixSection, library: PmixLibrary) -> PmixInfo:
    """Return the PMIx attributes that tasks can query about the step, this node and each other."""
    nodes, ranks = layout["nodes"], layout["ranks"]
    local_ranks, size, rank_lists = (
        ranks[plan["node_id"]],
        sum(map(len, ranks)),
        [",".join(map(str, entry)) for entry in ranks],
    )
    task_info = [
        [("pmix.rank", Rank(rank)), ("pmix.grank", Rank(rank)), ("pmix.appnum", 0), ("pmix.lrank", UInt16(local_id)),
         ("pmix.nrank", UInt16(local_id)), ("pmix.nodeid", node), ("pmix.hname", nodes[node])]
        for node, node_ranks in enumerate(ranks) for local_id, rank in enumerate(node_ranks)
    ]  # fmt: skip
    return [
        ("pmix.jobid", f"{plan['job_id']}.{plan['step']}"),
        ("pmix.tmpdir", plan["scratch"]), ("pmix.nsdir", plan["scratch"]),
        ("pmix.univ.size", size), ("pmix.job.size", size), ("pmix.max.size", size),
        ("pmix.nmap", library.generate_map("regex", ",".join(nodes))),
        ("pmix.pmap", library.generate_map("ppn", ";".join(rank_lists))),
        ("pmix.nodeid", plan["node_id"]), ("pmix.local.size", len(local_ranks)), ("pmix.node.size", len(local_ranks)),
        ("pmix.lpeers", rank_lists[plan["node_id"]]), ("pmix.lldr", Rank(min(local_ranks))),
        *(("pmix.pdata", entry) for entry in task_info),
    ]  # fmt: skip
