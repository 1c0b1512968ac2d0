"""Runs any number of agent tasks concurrently in the turns of one actor.

Sending a request and waiting for its response block nothing (`flurm.net.fanout`). Building a request may have to wait
for a name service or a user's file system. Such an attempt is abandoned where it would block, and is repeated on a
thread. Each user has at most one such thread, so a slow lookup delays only that user's requests that also block.

A task needs a free slot before it starts. The slots bound the number of connections, and are divided so that routine
requests, retries and any one user's clients cannot crowd out launches. Launches and terminations are also limited per
node. If hundreds were queued on a node, they and every srun behind them would time out and be resent.
"""

import time
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import NoReturn

import msgspec
import structlog

from flurm.controller.agent import tree_forwarding
from flurm.controller.agent.node_rpcs import AgentRpc, AgentTask, TaskKind, TaskResult, TaskRun, is_task_needed
from flurm.controller.base_environment import BaseEnvironment
from flurm.controller.ha.staleness import STALL_THRESHOLD_S
from flurm.core.records.cluster import Cluster
from flurm.net import rpc
from flurm.net.fanout import EventLoop, RpcFanout, RpcOutcome
from flurm.util.threads import background_thread, set_blocking_hook
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.exchange import make_request
from protocol.frame import Forward

ROUTINE_KINDS = frozenset({
    TaskKind.PING, TaskKind.REGISTER, TaskKind.RECONFIGURE, TaskKind.HEALTH, TaskKind.BUILTIN_CHECKS,
    TaskKind.PROMPT_RENEWAL,
})  # fmt: skip
"""Tasks that are sent to all nodes at once."""
CREDENTIAL_KINDS = frozenset({TaskKind.PROLOG, TaskKind.LAUNCH, TaskKind.LAUNCH_STEP, TaskKind.TERMINATE})
"""Tasks whose requests carry the identity of the job's user."""
MAX_IN_FLIGHT_PER_NODE = 16
"""The limit on concurrent `CREDENTIAL_KINDS` tasks for one node."""
MAX_FIRST_ATTEMPTS = 1024
MAX_ROUTINE = MAX_PROBES = MAX_RETRIES = 256
"""With a timeout of 2 s, this covers 128 dead nodes per second."""
MAX_CLIENTS_PER_USER = 64
"""The limit on concurrent requests to one user's sruns and sallocs."""

ResultCallback = Callable[[TaskResult], None]

log = structlog.get_logger(__name__)


class _WouldBlock(BaseException):
    """A task was about to wait for an external service. Tasks must not mistake this for an error."""


def _refuse_to_block() -> NoReturn:
    raise _WouldBlock


class _Attempt:
    """A `TaskRun` whose steps return either the next RPC or the result."""

    def __init__(self, task: AgentTask, attempt: int, cluster: Cluster, env: BaseEnvironment) -> None:
        """Run the first step, which builds the first RPC but sends nothing."""
        self._results: list[TaskResult] = []
        self._run = TaskRun(task, attempt, cluster, env, self._results.append)
        self.advance(None)

    def advance(self, response: rpc.RpcResponse | Exception | None) -> None:
        """Resume the task, and store what follows in `next`."""
        self.next: AgentRpc | TaskResult = self._run.advance(response) or self._results[0]


class _Work(msgspec.Struct, eq=False):
    """A task on its way through the pool."""

    task: AgentTask
    attempt: int
    on_done: ResultCallback
    uid: int | None = None
    """The user of the task's job."""
    limits: Sequence[tuple[Hashable, int]] = ()
    """The kinds of slots that the task needs, in the order of their acquisition, and the number of each."""
    held: int = 0
    """How many of those slots it has."""
    prepared: _Attempt | None = None
    """The attempt that a thread has built. It is used only if building another would block again."""


class _Slots:
    """Counting semaphores by key, whose waiters are callbacks that run in the order of their arrival."""

    def __init__(self, loop: EventLoop) -> None:
        """Start with every slot free."""
        self._loop = loop
        self._used: dict[Hashable, int] = {}
        self._waiters: dict[Hashable, deque[Callable[[], None]]] = {}

    def acquire(self, key: Hashable, limit: int, when_free: Callable[[], None]) -> bool:
        """Take a slot and return True, or return False and pass the slot to `when_free` later."""
        if (used := self._used.get(key, 0)) < limit:
            self._used[key] = used + 1
            return True
        self._waiters.setdefault(key, deque()).append(when_free)
        return False

    def release(self, key: Hashable) -> None:
        """Pass a slot on to the next waiter, or free it."""
        if waiters := self._waiters.get(key):
            self._loop.call_soon(waiters.popleft())
        elif (used := self._used.pop(key)) > 1:
            self._used[key] = used - 1
        else:
            self._waiters.pop(key, None)


class AgentPool:
    """A concurrent runner of the controller's RPC tasks for nodes and sruns, like slurmctld's agent.

    Its methods and callbacks run in `loop`. The simulator's replacement has the same public methods.
    """

    def __init__(self, env: BaseEnvironment, loop: EventLoop) -> None:
        """Create a pool without connections or threads."""
        self._env, self._loop = env, loop
        self._fanout, self._slots = RpcFanout(loop), _Slots(loop)

    def start(self, task: AgentTask, attempt: int, cluster: Cluster, on_done: ResultCallback) -> None:
        """Start a task's RPCs to a node or srun, and call `on_done` with the result."""
        job = cluster.jobs.get(task.job_id)
        work = _Work(task, attempt, on_done, job.spec.user_id if job else None)
        lane: tuple[Hashable, int]
        if not task.node or (task.kind is TaskKind.LAUNCH and job is not None and job.is_interactive):
            lane = ("clients", work.uid), MAX_CLIENTS_PER_USER
        elif task.kind in ROUTINE_KINDS:
            lane = "routine", MAX_ROUTINE
        elif task.kind is TaskKind.PROBE:
            lane = "probes", MAX_PROBES
        else:
            lane = ("retries", MAX_RETRIES) if attempt else ("first attempts", MAX_FIRST_ATTEMPTS)
        needs_node_slot = task.kind in CREDENTIAL_KINDS and isinstance(lane[0], str)
        work.limits = ((("node", task.node), MAX_IN_FLIGHT_PER_NODE), lane) if needs_node_slot else (lane,)
        self._start_when_free(work, cluster)

    def close(self) -> None:
        """Abandon the pending requests."""
        self._fanout.close()

    def _start_when_free(self, work: _Work, cluster: Cluster | None = None) -> None:
        """Acquire the task's remaining slots, and send its first RPC. `cluster` is None if the task has waited."""
        for key, limit in work.limits[work.held :]:
            work.held += 1
            if not self._slots.acquire(key, limit, partial(self._start_when_free, work)):
                return
        if cluster is None and (cluster := self._revalidate(work)) is None:
            return
        if (attempt := self._try_attempt(work, cluster) or work.prepared) is None:
            self._prepare_in_thread(work)
        else:
            work.prepared = None
            self._proceed(work, attempt)

    def _try_attempt(self, work: _Work, cluster: Cluster) -> _Attempt | None:
        """Build a task's first RPC, or return None if that would block."""
        try:
            return _without_blocking(_Attempt, work.task, work.attempt, cluster, self._env)
        except _WouldBlock:
            return None

    def _prepare_in_thread(self, work: _Work) -> None:
        """Give up the task's slots, do its blocking work on the user's thread, and then start it again."""
        self._release(work)
        key = "thread", work.uid

        def restart() -> None:
            """Let the user's next task have the thread, and queue this one for its slots."""
            self._slots.release(key)
            self._start_when_free(work)

        def prepare(cluster: Cluster) -> None:
            """Build the first RPC, which fills the caches of the name service."""
            try:
                work.prepared = _Attempt(work.task, work.attempt, cluster, self._env)
            finally:
                self._loop.call_soon(restart)

        def start_thread() -> None:
            """Start the thread, unless the task is obsolete or an earlier one has done the same lookups."""
            if (cluster := self._revalidate(work)) is None:
                self._slots.release(key)
            elif (attempt := self._try_attempt(work, cluster)) is not None:
                work.prepared = attempt
                restart()
            else:
                try:
                    background_thread("looks up what a request to a node needs", partial(prepare, cluster)).start()
                except RuntimeError as error:
                    self._slots.release(key)
                    self._finish(work, _unsent(work, str(error), 1.0))

        if self._slots.acquire(key, 1, start_thread):
            start_thread()

    def _proceed(self, work: _Work, attempt: _Attempt) -> None:
        """Send a task's next RPC, or report its result."""
        agent_rpc, config = attempt.next, self._env.config
        if isinstance(agent_rpc, TaskResult):
            self._finish(work, agent_rpc)
            return
        try:
            request = self._encode(agent_rpc)
        except Exception as error:
            self._advance(work, attempt, error)
            return
        self._fanout.send(
            agent_rpc.address, request, lambda outcome: self._advance(work, attempt, _decode(outcome, agent_rpc)),
            timeout_s=config.message_timeout, connect_s=config.tcp_timeout or None, transport=agent_rpc.transport,
        )  # fmt: skip

    def _advance(self, work: _Work, attempt: _Attempt, response: rpc.RpcResponse | Exception) -> None:
        """Resume a task with the response or error of its RPC."""
        try:
            _without_blocking(attempt.advance, response)
        except _WouldBlock:  # A cache entry has expired since the first RPC, which nodes can safely receive again.
            self._prepare_in_thread(work)
        else:
            self._proceed(work, attempt)

    def _finish(self, work: _Work, result: TaskResult) -> None:
        self._release(work)
        work.on_done(result)

    def _release(self, work: _Work) -> None:
        for key, _ in work.limits[: work.held]:
            self._slots.release(key)
        work.held = 0

    def _revalidate(self, work: _Work) -> Cluster | None:
        """Return the current cluster state if a task that has waited should still run. Otherwise finish the task."""
        published, task = self._env.published, work.task
        cluster = published.cluster
        if task.kind in (TaskKind.PING, TaskKind.PROBE) and task.node in cluster.nodes:
            return cluster  # A ping is harmless, and any result without one would count for or against the node.
        if not (published.is_active_leader and is_task_needed(task, cluster, is_retry=work.attempt > 0)):
            self._finish(work, TaskResult(task, work.attempt, reached=False, done=True))
        elif self._may_be_deposed():
            self._finish(work, _unsent(work, "this controller may no longer be the leader", STALL_THRESHOLD_S))
        else:
            return cluster
        return None

    def _may_be_deposed(self) -> bool:
        """Return whether another controller may have become the leader.

        After a stall, a leader sees its nodes' responses before it learns that a new leader has ended their jobs.
        """
        published = self._env.published
        return self._env.clock.monotonic() >= published.recent_until_s and len(published.members.voters) > 1

    def _encode(self, agent_rpc: AgentRpc, forward: Forward | None = None) -> bytes:
        """Return an RPC as a signed frame."""
        return make_request(
            agent_rpc.msg_type, agent_rpc.record, agent_rpc.version, self._env.authority.signer_for(agent_rpc.uid),
            time.time(), restrict_uid=agent_rpc.uid, forward=forward,
        )  # fmt: skip

    def start_forwarded(self, tasks: Sequence[AgentTask], cluster: Cluster, on_done: ResultCallback) -> None:
        """Send pings, or one job's termination, through the forwarding tree. `on_done` gets each task's result."""
        job, unfinished = cluster.jobs.get(tasks[0].job_id), set(tasks)

        def report(result: TaskResult) -> None:
            """Pass on a result, unless its task already has one."""
            if result.task in unfinished:
                unfinished.remove(result.task)
                on_done(result)

        works = [_Work(task, 0, report) for task in tasks]
        if self._try_attempt(works[0], cluster) is not None:
            _fail_on_error(works, self._send_to_tree, works)
            return

        def look_up() -> None:
            """Fill the caches of the name service, which all of the tasks use."""
            try:
                _Attempt(tasks[0], 0, cluster, self._env)
            finally:
                self._loop.call_soon(partial(self._slots.release, key))
                self._loop.call_soon(partial(_fail_on_error, works, self._send_to_tree, works))

        key = "thread", job.spec.user_id if job else None
        start_thread = background_thread("looks up what a request to a node needs", look_up).start
        if self._slots.acquire(key, 1, start_thread):
            start_thread()

    def _send_to_tree(self, works: Sequence[_Work]) -> None:
        """Send one request for each branch of the nodes that still need it."""
        attempts: dict[str, tuple[_Work, _Attempt]] = {}
        requests: dict[str, AgentRpc] = {}
        for work in works:
            if (cluster := self._revalidate(work)) is None:
                continue
            attempt, task = self._try_attempt(work, cluster), work.task
            if attempt is not None and isinstance(attempt.next, TaskResult):
                self._finish(work, attempt.next)
            elif (
                attempt is not None
                and isinstance(attempt.next, AgentRpc)
                and (task.kind is not TaskKind.PING or attempt.next.msg_type == MessageType.REQUEST_PING)
            ):
                attempts[task.node], requests[task.node] = (work, attempt), attempt.next
            else:  # The node has to register, or its request needs a lookup.
                self.start(task, 0, cluster, work.on_done)
        for names in tree_forwarding.branches_of(requests, self._env.config.tree_width):
            self._send_to_branch([attempts[name] for name in names], requests[names[0]])

    def _send_to_branch(self, branch: list[tuple[_Work, _Attempt]], agent_rpc: AgentRpc) -> None:
        """Send a request to the first task's node, which forwards it to the other tasks' nodes."""
        works = [work for work, _ in branch]

        def finish(outcome: RpcOutcome) -> None:
            """Finish the tasks whose nodes confirmed the request, and start the others again without the tree."""
            responses = tree_forwarding.confirmed_responses(outcome, works[0].task.node, agent_rpc.address)
            for work, attempt in branch:
                if work.task.node in responses:
                    self._advance(work, attempt, responses[work.task.node])
                elif (cluster := self._revalidate(work)) is not None:
                    self.start(work.task, 0, cluster, work.on_done)

        header = tree_forwarding.forward_header([work.task.node for work in works[1:]], self._env.config.tree_width)
        self._fanout.send(
            agent_rpc.address, self._encode(agent_rpc, header), partial(_fail_on_error, works, finish),
            timeout_s=tree_forwarding.TIMEOUT_S, connect_s=tree_forwarding.TIMEOUT_S / 2,
        )  # fmt: skip


def _without_blocking[T](function: Callable[..., T], *args: object) -> T:
    """Return `function(*args)`. Raises _WouldBlock if it enters a `blocking_section`."""
    set_blocking_hook(_refuse_to_block)
    try:
        return function(*args)
    finally:
        set_blocking_hook(None)


def _fail_on_error(works: Sequence[_Work], function: Callable[..., None], *args: object) -> None:
    """Call `function`. If it raises, fail the forwarded tasks, which are then retried without the tree."""
    try:
        function(*args)
    except Exception as error:
        log.exception("unexpected error while sending a request through the forwarding tree")
        for work in works:
            work.on_done(_unsent(work, repr(error), 1.0))


def _unsent(work: _Work, error: str, retry_after_s: float) -> TaskResult:
    """Return the result of a task that failed in the controller, which says nothing about its node."""
    return TaskResult(
        work.task, work.attempt, reached=True, done=False, error=error, retry_after_s=retry_after_s, was_sent=False
    )


def _decode(outcome: RpcOutcome, agent_rpc: AgentRpc) -> rpc.RpcResponse | Exception:
    """Return a decoded response, or the error that takes its place."""
    if isinstance(outcome, Exception):
        return outcome
    try:
        return rpc.decode_response(outcome, agent_rpc.address)
    except (rpc.UnreachableError, ProtocolError) as error:
        return error
