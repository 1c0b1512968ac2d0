"""The PMIx server of a step on this node, and how its manager follows it.

The server tells the manager, one JSON object a message, and is killed with the rest of the step:

    {"variables": {...}}       for each task here, in their order: it may be started with these
    {"task": 3, "takes_part": true}    it has connected; false: it has finalized
    {"fault": "..."}           the step cannot begin, or is to end on all nodes
"""

from __future__ import annotations

import contextlib
import encodings.idna  # noqa: F401 sockets import it when it is needed, and then the user may not read it
import json
import os
import resource
import select
import signal
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

from flurm.node import beside_tasks, scratch, task
from flurm.node.cgroups import StepGroup
from flurm.node.loop import Loop, with_input
from flurm.node.pmix.fences import Hub, Line
from flurm.node.pmix.library import Facts, Library, PmixError, Rank, Short

__all__ = ["PmixServer"]

SRUN_PATIENCE_S = 2.0


class PmixServer:
    """Starts it. Tasks may begin when `variables` has those of each; `give_up` ends the step."""

    def __init__(
        self, loop: Loop, plan: dict[str, Any], cgroup: StepGroup | None, give_up: Callable[[str], None]
    ) -> None:
        self.variables: list[dict[str, str]] = []
        self._taking_part: set[int] = set()
        self._is_heard = True
        self._loop, self._give_up, self._tasks = loop, give_up, len(plan["tasks"])
        self._channel, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            self.pid = beside_tasks.as_user(plan, cgroup, partial(_serve, plan, theirs), theirs.fileno())
        loop.watch(self._channel.fileno(), select.POLLIN, self._hear)

    @property
    def is_ready(self) -> bool:
        """Whether all tasks may connect."""
        return len(self.variables) == self._tasks

    def misses(self, task_id: int) -> bool:
        """Whether a task that has ended has not finalized, so that the others would wait for it."""
        self._hear()
        return self._is_heard and task_id in self._taking_part

    def _hear(self, events: int = 0) -> None:
        while self._is_heard and with_input([self._channel.fileno()], 0):
            self._hear_one()

    def _hear_one(self) -> None:
        told = None
        with contextlib.suppress(OSError, ValueError):
            told = json.loads(self._channel.recv(task.MESSAGE_BYTES))
        match told:
            case {"variables": dict(variables)} if not self.is_ready:
                self.variables.append(variables)
                return
            case {"task": int(task_id), "takes_part": bool(takes_part)}:
                (self._taking_part.add if takes_part else self._taking_part.discard)(task_id)
                return
            case {"fault": str(text)}:
                self._give_up(f"mpi/pmix: {text}")
            case _ if not self.is_ready:
                self._give_up("mpi/pmix: the PMIx server exited before it was ready")
        self._is_heard = False
        self._loop.leave(self._channel.fileno())


def _serve(plan: dict[str, Any], manager: socket.socket) -> None:
    """The whole life of the server. Signals to the step are for its tasks."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    os.environ.update({name: value for name, value in plan["environment"].items() if name.startswith("PMIX_MCA_")})

    def fail(text: str) -> None:
        manager.send(json.dumps({"fault": text[:1000]}).encode())

    def takes_part(rank: int, does: bool) -> None:
        manager.send(json.dumps({"task": rank, "takes_part": does}).encode())

    try:
        library = _started(plan, fail, takes_part)
        for each in plan["tasks"]:
            manager.send(json.dumps({"variables": library.admit(each["id"])}).encode())
    except (PmixError, OSError) as error:
        fail(str(error))
    manager.recv(1)


def _started(plan: dict[str, Any], fail: Callable[[str], None], takes_part: Callable[[int, bool], None]) -> Library:
    own, folder = plan["srun"]["pmix"], plan["scratch"]
    secret = bytes.fromhex(own["secret"])
    node_of = {rank: node for node, ranks in enumerate(own["ranks"]) for rank in ranks}
    scratch.make(plan)
    os.chdir(folder)
    if plan["node_id"] == 0 and len(own["nodes"]) > 1:
        Hub(secret)
    line = Line(own["hub"], secret, fail)

    def fence(ranks: list[int], data: bytes, over: Callable[[bytes], None]) -> None:
        named = {node_of.get(rank) for rank in ranks}
        nodes = len(own["nodes"]) if None in named else len(named)  # a rank that no task has stands for all
        if nodes == 1:
            over(data)
        else:
            line.enter(ranks, nodes, data, over)

    def abort(rank: int, status: int, text: str) -> None:
        _tell_srun(plan, status)
        fail(f"task {rank} has aborted the step with status {status}: {text}")

    place: Facts = [("pmix.srvr.tmpdir", folder), ("pmix.sys.tmpdir", folder), ("pmix.hname", plan["node"])]
    library = Library(f"slurm.pmix.{plan['job_id']}.{plan['step']}", place, fence, abort, takes_part)
    library.describe(len(plan["tasks"]), _facts(plan, library))
    return library


def _tell_srun(plan: dict[str, Any], status: int) -> None:
    """Slurm's srun listens for the status of an abort, says it back, and ends with it."""
    with contextlib.suppress(OSError, KeyError, ValueError, OverflowError):
        address = plan["srun"]["host"], int(plan["environment"]["SLURM_PMIXP_ABORT_AGENT_PORT"])
        with socket.create_connection(address, SRUN_PATIENCE_S) as srun:
            srun.sendall(status.to_bytes(4, signed=True))
            srun.recv(4)


def _facts(plan: dict[str, Any], library: Library) -> Facts:
    """What tasks may ask: of the step, of this node, and of each other."""
    nodes, ranks = (plan["srun"]["pmix"][name] for name in ("nodes", "ranks"))
    here, size, listed = ranks[plan["node_id"]], sum(map(len, ranks)), [",".join(map(str, each)) for each in ranks]
    of_tasks = [
        [("pmix.rank", Rank(rank)), ("pmix.grank", Rank(rank)), ("pmix.appnum", 0), ("pmix.lrank", Short(local)),
         ("pmix.nrank", Short(local)), ("pmix.nodeid", node), ("pmix.hname", nodes[node])]
        for node, there in enumerate(ranks) for local, rank in enumerate(there)
    ]  # fmt: skip
    return [
        ("pmix.jobid", f"{plan['job_id']}.{plan['step']}"),
        ("pmix.tmpdir", plan["scratch"]), ("pmix.nsdir", plan["scratch"]),
        ("pmix.univ.size", size), ("pmix.job.size", size), ("pmix.max.size", size),
        ("pmix.nmap", library.map_of("regex", ",".join(nodes))), ("pmix.pmap", library.map_of("ppn", ";".join(listed))),
        ("pmix.nodeid", plan["node_id"]), ("pmix.local.size", len(here)), ("pmix.node.size", len(here)),
        ("pmix.lpeers", listed[plan["node_id"]]), ("pmix.lldr", Rank(min(here))),
        *(("pmix.pdata", each) for each in of_tasks),
    ]  # fmt: skip
