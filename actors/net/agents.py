"""The node manager's agents: any number of tasks under way, and a few threads for what there is to do about them.

Waiting for a node takes no thread, so nodes that take no connection or give no answer keep nobody else waiting. A user
who has to be looked up takes one thread, which is none of the few, however many of his tasks wait for it.

A node has only so many orders to begin and end jobs at a time. With hundreds in its queue they, and every srun behind
them, would time out there and come again.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from typing import Literal

from actors.net.agent import Course, Kind, Question, Sent, Task, is_wanted
from actors.net.lateness import PAUSE_S
from actors.surroundings import Surroundings
from flurm.bridge import users
from flurm.core.records.cluster import Cluster
from flurm.net import rpc
from flurm.net.post import Begun, Came, Post, ask_briefly
from flurm.threads import helper, pool
from protocol.exchange import make_request

AGENTS, ROUTINE_AGENTS = 16, 2
"""Threads. The first ones also look for files of users and read scripts from the disk, which may take its time."""
ROUTINE = frozenset({
    Kind.PING, Kind.REGISTER, Kind.RECONFIGURE, Kind.HEALTH, Kind.LOOK_FOR_SUBMITTER, Kind.ROLL_CALL,
    Kind.ROLL_CALL_AFTER_GAP, Kind.PROBE,
})  # fmt: skip
"""What all nodes are asked at once; a job's beginning and end do not wait for it."""
WITH_CREDENTIALS = frozenset({Kind.PROLOG, Kind.LAUNCH, Kind.LAUNCH_STEP, Kind.TERMINATE})
"""These say who the job's user is."""
OF_ONE_NODE = 16
"""So many of them are under way to a node."""

Tell = Callable[[Sent], None]


class Agents:
    """What a simulation puts in their place has the same two methods."""

    def __init__(self, env: Surroundings) -> None:
        self._env = env
        self._pool = pool("sends requests to nodes", AGENTS)
        self._routine = pool("sends periodic pings to nodes", ROUTINE_AGENTS)
        self._post = Post("waits for replies from nodes")
        self._of_users: dict[int, list[tuple[Task, int, Tell]]] = {}
        """What waits until its user has been looked up."""
        self._under_way: Counter[str] = Counter()
        self._of_nodes: dict[str, deque[tuple[Task, int, Tell]]] = {}
        """What waits until its node has fewer orders."""
        self._guard = threading.Lock()

    def start(self, task: Task, attempt: int, cluster: Cluster, tell: Tell) -> None:
        """Have a task carried out, and `tell` called with what came of it."""
        job = cluster.jobs.get(task.job_id) if task.kind in WITH_CREDENTIALS else None
        if job is None or users.is_at_hand(uid := job.spec.user_id):
            self._line_up(task, attempt, cluster, tell)
            return
        with self._guard:
            if uid not in self._of_users:
                helper("looks up a job's user", lambda: self._look_up(uid)).start()
            self._of_users.setdefault(uid, []).append((task, attempt, tell))

    def _look_up(self, uid: int) -> None:
        """Then his tasks begin, as far as they are still wanted: a job may have been cancelled meanwhile."""
        with contextlib.suppress(Exception):  # each task meets it again, and says so
            users.identity_of(uid, uid)
        with self._guard:
            waiting = self._of_users.pop(uid)
        for task, attempt, tell in waiting:
            if (cluster := self._if_wanted(task, attempt, tell)) is not None:
                self._line_up(task, attempt, cluster, tell)

    def _if_wanted(self, task: Task, attempt: int, tell: Tell) -> Cluster | None:
        """The cluster in which a task that has waited is to be done. None where it is not: `tell` has heard why."""
        published = self._env.published
        if not (published.in_charge and is_wanted(task, cluster := published.cluster, again=attempt > 0)):
            tell(Sent(task, attempt, reached=False, done=True))
        elif self._may_be_deposed():
            tell(
                Sent(
                    task,
                    attempt,
                    reached=True,
                    done=False,
                    error="this controller may no longer be the leader",
                    retry_after_s=PAUSE_S,
                )
            )
        else:
            return cluster
        return None

    def _may_be_deposed(self) -> bool:
        """A leader that has stood still finds its nodes' answers before it hears that another has ended their jobs."""
        published = self._env.published
        return self._env.clock.monotonic() >= published.recent_until_s and len(published.members.voters) > 1

    def _line_up(self, task: Task, attempt: int, cluster: Cluster, tell: Tell) -> None:
        if task.kind not in WITH_CREDENTIALS:
            self._soon(self._go_on, Course(task, attempt, cluster, self._env, tell), None)
            return
        with self._guard:
            if self._under_way[task.node] >= OF_ONE_NODE:
                self._of_nodes.setdefault(task.node, deque()).append((task, attempt, tell))
                return
            self._under_way[task.node] += 1
        self._order(task, attempt, cluster, tell)

    def _order(self, task: Task, attempt: int, cluster: Cluster, tell: Tell) -> None:
        """Begin a task that has one of its node's places, and hand that on at its end."""

        def ended(sent: Sent) -> None:
            tell(sent)
            while (waiting := self._next_of(task.node)) is not None:
                if (now := self._if_wanted(*waiting)) is not None:
                    self._order(waiting[0], waiting[1], now, waiting[2])
                    return

        self._soon(self._go_on, Course(task, attempt, cluster, self._env, ended), None)

    def _next_of(self, node: str) -> tuple[Task, int, Tell] | None:
        """What has waited longest for a node; where nothing does, a place there is free."""
        with self._guard:
            if line := self._of_nodes.get(node):
                return line.popleft()
            self._of_nodes.pop(node, None)
            self._under_way[node] -= 1
            if not self._under_way[node]:
                del self._under_way[node]
            return None

    def close(self) -> None:
        """Begin nothing more."""
        self._post.close()
        for each in (self._pool, self._routine):
            each.shutdown(wait=False, cancel_futures=True)

    def _soon(self, do: Callable[..., None], course: Course, *what: object) -> None:
        with contextlib.suppress(RuntimeError):  # closed meanwhile
            (self._routine if course.task.kind in ROUTINE else self._pool).submit(do, course, *what)

    def _go_on(self, course: Course, answer: rpc.Answer | Exception | None) -> None:
        """Go on with a task until it is over, or has to wait for a node."""
        question = course.go_on(answer)
        while question is not None:
            try:
                came = self._ask(question, course)
                if came == "awaited":
                    return
                answer = _read(came, question.address)
            except Exception as error:
                answer = error
            question = course.go_on(answer)

    def _ask(self, question: Question, course: Course) -> Came | Literal["awaited"]:
        """Ask a node; what does not come at once has the task go on when it comes."""
        config, address, is_routine = self._env.config, question.address, course.task.kind in ROUTINE
        request = make_request(
            question.msg_type, question.record, question.version, self._env.authority.signer, time.time(),
            restrict_uid=question.uid,
        )  # fmt: skip
        came = "unsent" if is_routine else ask_briefly(address, request)
        if came != "unsent" and not isinstance(came, Begun):
            return came
        self._post.send(
            address, request, lambda came: self._soon(self._came, course, came, address),
            timeout_s=config.message_timeout, connect_s=config.tcp_timeout or None, can_wait=is_routine,
            begun=came if isinstance(came, Begun) else None,
        )  # fmt: skip
        return "awaited"

    def _came(self, course: Course, came: Came, address: tuple[str, int]) -> None:
        try:
            answer: rpc.Answer | Exception = _read(came, address)
        except Exception as error:
            answer = error
        self._go_on(course, answer)


def _read(came: Came, address: tuple[str, int]) -> rpc.Answer:
    """The answer that has come. Raises what came instead."""
    if isinstance(came, Exception):
        raise came
    return rpc.answer_of(came, address)
