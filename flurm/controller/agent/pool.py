"""Runs any number of the node manager's agent tasks on a few threads.

Waiting for a response occupies no thread, so unresponsive nodes do not delay other nodes. A user lookup runs on a
separate thread, shared by all tasks that need that user.

Launch and termination requests are limited per node. If hundreds were queued on a node, they and every srun behind them
would time out and be resent.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Literal

import structlog

from flurm.bridge import name_service
from flurm.controller.agent import tree_forwarding
from flurm.controller.agent.node_rpcs import AgentRpc, AgentTask, TaskKind, TaskResult, TaskRun, is_task_needed
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha.staleness import STALL_THRESHOLD_S
from flurm.core.records.cluster import Cluster
from flurm.net import rpc
from flurm.net.fanout import InFlightRequest, RpcFanout, RpcOutcome, try_inline_rpc
from flurm.util.linked_pool import LinkedPool
from flurm.util.threads import background_thread
from protocol.constants import MessageType
from protocol.exchange import make_request
from protocol.frame import Forward

AGENT_THREADS, ROUTINE_THREADS = 16, 2
"""Thread pool sizes. The main pool also checks users' files and reads scripts from disk, which can be slow."""
ROUTINE_KINDS = frozenset({
    TaskKind.PING, TaskKind.REGISTER, TaskKind.RECONFIGURE, TaskKind.HEALTH, TaskKind.CHECK_INACTIVE,
    TaskKind.BUILTIN_CHECKS, TaskKind.PING_CLIENT, TaskKind.PROMPT_RENEWAL,
    TaskKind.PING_CLIENT_AFTER_OUTAGE, TaskKind.PROBE,
})  # fmt: skip
"""Tasks sent to all nodes at once. They have their own pool so that they do not delay launches and terminations."""
CREDENTIAL_KINDS = frozenset({TaskKind.PROLOG, TaskKind.LAUNCH, TaskKind.LAUNCH_STEP, TaskKind.TERMINATE})
"""Tasks whose requests carry the identity of the job's user."""
MAX_IN_FLIGHT_PER_NODE = 16
"""The limit on concurrent `CREDENTIAL_KINDS` tasks for one node."""

ResultCallback = Callable[[TaskResult], None]

log = structlog.get_logger(__name__)


class _ForwardedTasks:
    """The tasks of one forwarded request that await a result. The node manager retries none until it has one."""

    def __init__(self, tasks: Sequence[AgentTask], on_done: ResultCallback) -> None:
        """Track `tasks`, and pass exactly one result for each to `on_done`."""
        self._callbacks = dict.fromkeys(tasks, on_done)

    def report(self, result: TaskResult) -> None:
        """Pass on a result, unless its task already has one. Thread-safe."""
        if (on_done := self._callbacks.pop(result.task, None)) is not None:
            on_done(result)

    def run_guarded(self, function: Callable[..., None], *args: object) -> None:
        """Call `function`. If it raises, fail the remaining tasks, which are then retried without the tree."""
        try:
            function(*args)
        except Exception as error:
            log.exception("unexpected error while sending a request through the forwarding tree")
            for task in self._callbacks.copy():
                self.report(
                    TaskResult(task, 0, reached=True, done=False, error=repr(error), retry_after_s=1.0, was_sent=False)
                )


class AgentPool:
    """A concurrent runner of the controller's RPC tasks for nodes and sruns, like slurmctld's agent.

    The simulator's replacement has the same public methods.
    """

    def __init__(self, env: BaseEnvironment) -> None:
        """Create the thread pools that send RPCs to nodes, and the multiplexer that waits for replies."""
        self._env = env
        self._pool = LinkedPool("sends requests to nodes", AGENT_THREADS)
        self._routine_pool = LinkedPool("sends periodic pings to nodes", ROUTINE_THREADS)
        self._multiplexer = RpcFanout("waits for replies from nodes")
        self._queued_by_uid: dict[int, list[tuple[AgentTask, int, ResultCallback]]] = {}
        """Tasks that wait for a user lookup."""
        self._in_flight: Counter[str] = Counter()
        self._queued_by_node: dict[str, deque[tuple[AgentTask, int, ResultCallback]]] = {}
        """Tasks that wait for a free slot on their node."""
        self._lock = threading.Lock()

    def start(self, task: AgentTask, attempt: int, cluster: Cluster, on_done: ResultCallback) -> None:
        """Start a task's RPCs to a node or srun in the background, and call `on_done` with the result."""
        job = cluster.jobs.get(task.job_id) if task.kind in CREDENTIAL_KINDS else None
        if job is None or name_service.is_identity_cached(uid := job.spec.user_id):
            self._start_or_queue(task, attempt, cluster, on_done)
            return
        with self._lock:
            if uid not in self._queued_by_uid:
                background_thread("looks up a job's user", lambda: self._resolve_user(uid)).start()
            self._queued_by_uid.setdefault(uid, []).append((task, attempt, on_done))

    def start_forwarded(self, tasks: Sequence[AgentTask], cluster: Cluster, on_done: ResultCallback) -> None:
        """Send pings, or one job's termination, through the forwarding tree. `on_done` gets each result."""
        forwarded = _ForwardedTasks(tasks, on_done)
        send = partial(forwarded.run_guarded, self._send_to_tree, tasks, cluster, forwarded)
        if tasks[0].kind is TaskKind.PING:
            self._routine_pool.submit(send)
        else:
            background_thread("terminates a job on many nodes", send).start()

    def _send_to_tree(self, tasks: Sequence[AgentTask], before: Cluster, forwarded: _ForwardedTasks) -> None:
        """Look up the user of the tasks' job, if any, then send one request for each branch that still needs it."""
        if job := before.jobs.get(tasks[0].job_id):
            with contextlib.suppress(Exception):  # Each task hits the same error and reports it.
                name_service.identity_of(job.spec.user_id, job.spec.user_id)
        runs: dict[str, TaskRun] = {}
        requests: dict[str, AgentRpc] = {}
        for task in tasks:
            if (cluster := self._revalidate(task, 0, forwarded.report)) is not None:
                runs[task.node] = TaskRun(task, 0, cluster, self._env, forwarded.report)
                if (request := runs[task.node].advance()) is None:
                    continue
                if task.kind is TaskKind.PING and request.msg_type != MessageType.REQUEST_PING:
                    self.start(task, 0, cluster, forwarded.report)  # The node has to register.
                else:
                    requests[task.node] = request
        for names in tree_forwarding.branches_of(requests, self._env.config.tree_width):
            self._send_to_branch([runs[name] for name in names], requests[names[0]], forwarded)

    def _send_to_branch(self, runs: list[TaskRun], agent_rpc: AgentRpc, forwarded: _ForwardedTasks) -> None:
        """Send a request to the first task's node, which forwards it to the other tasks' nodes."""

        def finish(head: TaskRun, outcome: RpcOutcome) -> None:
            """Finish the tasks whose nodes confirmed the request, and start the others again without the tree."""
            responses = tree_forwarding.confirmed_responses(outcome, head.task.node, agent_rpc.address)
            for run in runs:
                if run.task.node in responses:
                    self._advance(run, responses[run.task.node])
                elif (cluster := self._revalidate(run.task, 0, forwarded.report)) is not None:
                    self.start(run.task, 0, cluster, forwarded.report)

        try:
            header = tree_forwarding.forward_header([run.task.node for run in runs[1:]], self._env.config.tree_width)
            request = self._encode(agent_rpc, header)
        except Exception as error:
            for run in runs:
                self._submit(self._advance, run, error)
            return
        on_outcome = partial(self._submit, partial(forwarded.run_guarded, finish), runs[0])
        self._multiplexer.send(agent_rpc.address, request, on_outcome, timeout_s=tree_forwarding.TIMEOUT_S)

    def _resolve_user(self, uid: int) -> None:
        """Look up a user, then start the tasks that waited for the lookup and are still needed."""
        with contextlib.suppress(Exception):  # Each task hits the same error and reports it.
            name_service.identity_of(uid, uid)
        with self._lock:
            queued = self._queued_by_uid.pop(uid)
        for task, attempt, on_done in queued:
            if (cluster := self._revalidate(task, attempt, on_done)) is not None:
                self._start_or_queue(task, attempt, cluster, on_done)

    def _revalidate(self, task: AgentTask, attempt: int, on_done: ResultCallback) -> Cluster | None:
        """Return the current cluster state if a queued task should still run.

        Otherwise pass a result to `on_done` and return None.
        """
        published = self._env.published
        if task.kind is TaskKind.PING and task.node in (cluster := published.cluster).nodes:
            return cluster  # A ping is harmless, and any result without one would count for or against the node.
        if not (
            published.is_active_leader and is_task_needed(task, cluster := published.cluster, is_retry=attempt > 0)
        ):
            on_done(TaskResult(task, attempt, reached=False, done=True))
        elif self._may_be_deposed():
            on_done(
                TaskResult(
                    task,
                    attempt,
                    reached=True,
                    done=False,
                    error="this controller may no longer be the leader",
                    retry_after_s=STALL_THRESHOLD_S,
                    was_sent=False,
                )
            )
        else:
            return cluster
        return None

    def _may_be_deposed(self) -> bool:
        """Return whether another controller may have become the leader.

        After a stall, a leader sees its nodes' responses before it learns that a new leader has ended their jobs.
        """
        published = self._env.published
        return self._env.clock.monotonic() >= published.recent_until_s and len(published.members.voters) > 1

    def _start_or_queue(self, task: AgentTask, attempt: int, cluster: Cluster, on_done: ResultCallback) -> None:
        """Start a task, or queue it if its node has reached the in-flight limit."""
        if task.kind not in CREDENTIAL_KINDS:
            self._submit(self._advance, TaskRun(task, attempt, cluster, self._env, on_done), None)
            return
        with self._lock:
            if self._in_flight[task.node] >= MAX_IN_FLIGHT_PER_NODE:
                self._queued_by_node.setdefault(task.node, deque()).append((task, attempt, on_done))
                return
            self._in_flight[task.node] += 1
        self._start_in_slot(task, attempt, cluster, on_done)

    def _start_in_slot(self, task: AgentTask, attempt: int, cluster: Cluster, on_done: ResultCallback) -> None:
        """Start a task that counts against its node's limit of concurrent launches and terminations.

        When it finishes, the node's next queued task takes its place.
        """

        def on_task_done(result: TaskResult) -> None:
            """Report the result and start the node's next queued task that is still needed."""
            on_done(result)
            while (queued := self._pop_or_release_slot(task.node)) is not None:
                if (current := self._revalidate(*queued)) is not None:
                    self._start_in_slot(queued[0], queued[1], current, queued[2])
                    return

        self._submit(self._advance, TaskRun(task, attempt, cluster, self._env, on_task_done), None)

    def _pop_or_release_slot(self, node: str) -> tuple[AgentTask, int, ResultCallback] | None:
        """Pop the oldest task queued for a node. With none, lower its in-flight count and return None."""
        with self._lock:
            if queue := self._queued_by_node.get(node):
                return queue.popleft()
            self._queued_by_node.pop(node, None)
            self._in_flight[node] -= 1
            if not self._in_flight[node]:
                del self._in_flight[node]
            return None

    def close(self) -> None:
        """Stop sending requests and cancel work that has not started."""
        self._multiplexer.close()
        for executor in (self._pool, self._routine_pool):
            executor.shutdown(wait=False, cancel_futures=True)

    def _submit(self, function: Callable[..., None], task_run: TaskRun, *args: object) -> None:
        """Schedule `function(task_run, *args)` on the thread pool for the task's kind."""
        with contextlib.suppress(RuntimeError):  # The pool has been shut down.
            (self._routine_pool if task_run.task.kind in ROUTINE_KINDS else self._pool).submit(
                function, task_run, *args
            )

    def _advance(self, task_run: TaskRun, response: rpc.RpcResponse | Exception | None) -> None:
        """Advance a task until it finishes or must wait for a node."""
        agent_rpc = task_run.advance(response)
        while agent_rpc is not None:
            try:
                outcome = self._send(agent_rpc, task_run)
                if outcome == "pending":
                    return
                response = _decode_or_raise(outcome, agent_rpc.address)
            except Exception as error:
                response = error
            agent_rpc = task_run.advance(response)

    def _send(self, agent_rpc: AgentRpc, task_run: TaskRun) -> RpcOutcome | Literal["pending"]:
        """Send an RPC and return its outcome if that arrives immediately.

        Otherwise return "pending". The task resumes when the outcome arrives.
        """
        config, address, is_routine = self._env.config, agent_rpc.address, task_run.task.kind in ROUTINE_KINDS
        request = self._encode(agent_rpc)
        outcome = "unsent" if is_routine else try_inline_rpc(address, request)
        if outcome != "unsent" and not isinstance(outcome, InFlightRequest):
            return outcome
        self._multiplexer.send(
            address, request, lambda outcome: self._submit(self._on_response, task_run, outcome, address),
            timeout_s=config.message_timeout, connect_s=config.tcp_timeout or None, throttled=is_routine,
            in_flight=outcome if isinstance(outcome, InFlightRequest) else None,
        )  # fmt: skip
        return "pending"

    def _encode(self, agent_rpc: AgentRpc, forward: Forward | None = None) -> bytes:
        """Return an RPC as a signed frame."""
        return make_request(
            agent_rpc.msg_type, agent_rpc.record, agent_rpc.version, self._env.authority.signer, time.time(),
            restrict_uid=agent_rpc.uid, forward=forward,
        )  # fmt: skip

    def _on_response(self, task_run: TaskRun, outcome: RpcOutcome, address: tuple[str, int]) -> None:
        """Resume a task with the response or error of its pending RPC."""
        try:
            response: rpc.RpcResponse | Exception = _decode_or_raise(outcome, address)
        except Exception as error:
            response = error
        self._advance(task_run, response)


def _decode_or_raise(outcome: RpcOutcome, address: tuple[str, int]) -> rpc.RpcResponse:
    """Decode a raw response, or raise `outcome` if it is an exception."""
    if isinstance(outcome, Exception):
        raise outcome
    return rpc.decode_response(outcome, address)
