"""Emulated compute nodes, which exchange the RPCs of a slurmd with an epilog but run nothing.

One server answers for all nodes, and tells them apart by the loopback address that the controller connected to. A job
runs until the driver ends it.
"""

import asyncio
import contextlib
import random
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Container, Coroutine
from typing import Any, NamedTuple

from bench.site_load.processes import SiteError
from bench.site_load.rpc import VERSION, RpcClient, receive
from bench.site_load.site import CORES, GPUS, MEMORY_MIB, NODE_PORT, Site, has_gpus
from protocol import messages as wire
from protocol.auth import Signer
from protocol.codec import decode_body, pack
from protocol.constants import BATCH_STEP, NO_VAL, GresFlag, MessageType
from protocol.exchange import make_reply
from protocol.frame import RetItem, decode_frame
from protocol.hostlist import expand
from protocol.messages.gres import GresFound, GresFoundList, plugin_id
from protocol.schema import Record

MAX_CONCURRENT_REPORTS = 32


class RunningJob(NamedTuple):
    """A launched job. `node` is its batch host, and `cpus` counts all of its nodes."""

    node: str
    uid: int
    cpus: int
    name: str


class EmulatedNodes:
    """All emulated nodes and the jobs that run on them."""

    def __init__(self, site: Site, rpc: RpcClient) -> None:
        self.running: dict[int, RunningJob] = {}
        self.launches = self.terminations = self.completions = 0
        self._site, self._rpc, self._start_s = site, rpc, int(time.time())
        self._node_at = {address: name for name, address in site.addresses.items()}
        self._jobs_by_node: defaultdict[str, set[int]] = defaultdict(set)
        self._unterminated: set[int] = set()
        self._expected_launches: dict[str, asyncio.Future[float]] = {}
        self._report_slots = asyncio.Semaphore(MAX_CONCURRENT_REPORTS)
        self._tasks: set[asyncio.Task[None]] = set()
        self._failure: BaseException | None = None
        self._on_completion: Callable[[], None] | None = None

    async def listen(self) -> None:
        """Start answering the controller's requests."""
        listener = socket.create_server(("0.0.0.0", NODE_PORT), backlog=4096)
        listener.setblocking(False)
        asyncio.get_running_loop().add_reader(listener, lambda: self._in_background(self._serve(listener.accept()[0])))

    def end_jobs_at_launch(self, on_completion: Callable[[], None]) -> None:
        """End all further jobs at once. `on_completion` is called when the controller has a job's epilog report."""
        self._on_completion = on_completion

    def raise_failure(self) -> None:
        """Raise SiteError if the nodes have failed to serve a request or to send a report since the last call."""
        failure, self._failure = self._failure, None
        if failure:
            raise SiteError(f"an emulated node failed: {failure!r}") from failure

    @property
    def is_reporting(self) -> bool:
        """Whether the controller has yet to accept a registration, job end or epilog completion."""
        return bool(self._tasks)

    def jobs_on(self, nodes: Container[str]) -> list[int]:
        """Return the jobs whose batch host is one of `nodes`, oldest first."""
        return [job_id for job_id, job in self.running.items() if job.node in nodes]

    def utilization_percent(self) -> float:
        """Return the share of the workload's cores that is allocated."""
        nodes = self._site.workload_nodes
        return 100 * sum(job.cpus for job in self.running.values() if job.node in nodes) / (CORES * len(nodes))

    def expect_launch(self, name: str) -> asyncio.Future[float]:
        """Return a future for the monotonic time at which the next launch request for a node or job name arrives."""
        self._expected_launches[name] = asyncio.get_running_loop().create_future()
        return self._expected_launches[name]

    def end_job(self, job_id: int) -> None:
        """Report in the background that a job's script has succeeded."""
        if job := self._remove_job(job_id):
            body = wire.BatchComplete(job_id=job_id, user_id=job.uid, node_name=job.node)
            self._in_background(self._report(MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, body))

    async def register(self, node: str) -> None:
        """Send a node's registration, with its hardware and its running jobs."""
        cores, flags, now_s = CORES // 2, int(GresFlag.HAS_FILE | GresFlag.HAS_TYPE), int(time.time())
        gpus = [
            GresFound(count=GPUS // 2, cpu_cnt=CORES, config_flags=flags, plugin_id=plugin_id("gpu"), name="gpu",
                      type_name="a100", cpus=f"{first}-{first + cores - 1}")
            for first in (0, cores) if has_gpus(node)
        ]  # fmt: skip
        gres = pack(GresFoundList(VERSION, gpus), VERSION)
        steps = [wire.StepId(job_id=job, step_id=BATCH_STEP, step_het_comp=NO_VAL) for job in self._jobs_by_node[node]]
        body = wire.NodeRegistration(
            timestamp=now_s, slurmd_start_time=self._start_s, up_time=now_s - self._start_s + 9999,
            node_name=node, hostname=node, arch="x86_64", os="Linux", version="22.05.8", hash_val=NO_VAL, cpus=CORES,
            boards=1, sockets=2, cores=cores, threads=1, real_memory=MEMORY_MIB,
            gres_info=gres, gres_info_size=len(gres), step_id=steps,
        )  # fmt: skip
        await self._report(MessageType.MESSAGE_NODE_REGISTRATION_STATUS, body)

    def _in_background(self, coroutine: Coroutine[None, None, None]) -> None:
        self._tasks.add(task := asyncio.create_task(coroutine))
        task.add_done_callback(self._reap)

    def _reap(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._failure = self._failure or task.exception()

    async def _report(self, msg_type: MessageType, body: Record) -> None:
        async with self._report_slots:
            await self._rpc.call(msg_type, body)

    async def _report_epilog(self, job_id: int, node: str, is_first: bool) -> None:
        await self._report(MessageType.MESSAGE_EPILOG_COMPLETE, wire.EpilogComplete(job_id=job_id, node_name=node))
        if is_first and self._on_completion:
            self.completions += 1
            self._on_completion()

    async def _serve(self, connection: socket.socket) -> None:
        """Answer one request, also on behalf of the nodes that it should be forwarded to."""
        with connection, contextlib.suppress(OSError):
            connection.setblocking(False)
            if not (data := await receive(connection)):
                return
            if (frame := decode_frame(data)).version < VERSION:
                return  # slurmctld uses its oldest protocol version until a node has registered.
            body = decode_body(frame.msg_type, frame.body, frame.version, trailing=True)
            nodes = [self._node_at[connection.getsockname()[0]]]
            nodes += expand(frame.forward.nodes) if frame.forward else []
            own, *others = (self._handle(node, frame.msg_type, body) for node in nodes)
            signer = Signer(self._rpc.key, 0, 0)
            reply = make_reply(frame, own.msg_type, own.body, signer=signer, now_s=time.time(), ret_list=others)
            await asyncio.get_running_loop().sock_sendall(connection, reply)

    def _handle(self, node: str, msg_type: int, body: object) -> RetItem:
        if msg_type == MessageType.REQUEST_PING:
            load = wire.PingResponse(cpu_load=random.randrange(CORES * 100), free_mem=random.randrange(MEMORY_MIB))
            return RetItem(node, MessageType.RESPONSE_PING_SLURMD, 0, load)
        if msg_type in (MessageType.REQUEST_NODE_REGISTRATION_STATUS, MessageType.REQUEST_RECONFIGURE):
            if node in self._site.addresses:  # A forwarding list can include the real node.
                self._in_background(self.register(node))
        elif msg_type == MessageType.REQUEST_BATCH_JOB_LAUNCH:
            self._launch(node, body)
        elif isinstance(body, wire.KillJob):
            self._remove_job(job_id := body.step_id.job_id)
            self.terminations += 1
            self._in_background(self._report_epilog(job_id, node, is_first=job_id in self._unterminated))
            self._unterminated.discard(job_id)
        return RetItem(node, MessageType.RESPONSE_SLURM_RC, 0, wire.ReturnCode())

    def _launch(self, node: str, request: Any) -> None:
        job_name = next(item for item in request.environment if item.startswith("SLURM_JOB_NAME=")).partition("=")[2]
        for name in (node, job_name):
            if (future := self._expected_launches.pop(name, None)) and not future.done():
                future.set_result(time.monotonic())
        cpus = sum(
            count * repeats for count, repeats in zip(request.cpus_per_node, request.cpu_count_reps, strict=True)
        )
        self.running[request.job_id] = RunningJob(node, request.uid, cpus, job_name)
        self._jobs_by_node[node].add(request.job_id)
        self._unterminated.add(request.job_id)
        self.launches += 1
        if self._on_completion:
            self.end_job(request.job_id)

    def _remove_job(self, job_id: int) -> RunningJob | None:
        if job := self.running.pop(job_id, None):
            self._jobs_by_node[job.node].discard(job_id)
        return job
