"""Simulated users who submit, hold, release, cancel and list jobs, and record each timed response."""

from functools import partial
from typing import Any

import msgspec

from flurm.simulation.tree.network import SimExchange
from flurm.simulation.tree.nodes import decode_response, encode_request
from protocol.constants import ALLOC_SID_USER_HOLD, INFINITE, MessageType
from protocol.errno import Errno
from protocol.messages import (
    JobDescription,
    KillStep,
    NodeInfoRequest,
    NodeInfoResponse,
    ReturnCode,
    ReturnCodeText,
    SubmitResponse,
)
from protocol.messages.common import StepId
from protocol.messages.job_info import JobInfoRequest, JobInfoResponse
from protocol.work_directories import ANYWHERE, with_note

USER_UID = 1001
TIMEOUT_S = 12.0
STANDBY_CODES = (Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP)


class Operation(msgspec.Struct, eq=False):
    """One request of a simulated user, such as a job submission, with its timing and result.

    `code` is the Slurm error code, 0 for success, or None if no response has arrived.
    """

    client: str
    kind: str
    name: str
    """The job name chosen by the submitter."""
    invoked_s: float
    job_id: int = 0
    returned_s: float | None = None
    code: int | None = None
    held: bool = False
    listed_jobs: dict[int, str] | None = None
    """For a list request, the returned job names by job ID."""
    controller: str = ""
    maybe_forwarded: bool = False
    """Whether a standby controller may have forwarded the request before it gave up."""
    is_purged: bool = False
    """Whether the job had finished and been purged when the response arrived."""


class SimClient:
    """A simulated user who sends one request at a time."""

    uid = USER_UID
    directives = ""
    """Further comment lines for each batch script."""

    def __init__(self, name: str, world: Any) -> None:
        """Create a simulated user with no jobs in the simulated cluster `world`. `run` sends its requests."""
        self.name, self.world = name, world
        self.scheduler = world.scheduler
        self.jobs: list[tuple[int, str]] = []
        self.submitted = 0

    def run(self, until_s: float) -> None:
        """Send random requests at random intervals until virtual time `until_s`."""
        rng = self.scheduler.random
        while self.scheduler.now_s < until_s:
            self._send_random_request(rng)
            self.scheduler.wait_for(lambda: False, rng.expovariate(1 / self.world.mean_request_interval_s), [])

    def _send_random_request(self, rng: Any) -> None:
        """Randomly submit a job, list jobs, or hold, release or cancel a recent job of any client."""
        kind = rng.choices(("submit", "hold", "release", "cancel", "list"), (5, 2, 2, 2, 1))[0]
        if kind == "submit" or not self.jobs:
            self.submitted += 1
            self._submit_job(f"{self.name}-{self.submitted}", rng.random() < 0.5, rng.choice((1, 1, 1, 2, 4)))
        elif kind == "list":
            self._list_jobs()
        else:
            candidates = self.world.known_jobs if rng.random() < 0.5 else self.jobs
            self.change_job(kind, *rng.choice(candidates[-12:]))

    def _submit_job(self, name: str, held: bool, cpus: int) -> None:
        """Submit a batch job that needs zero to two GPUs, and record the request and its result."""
        gpus = (None, "gres/gpu:1", "gres/gpu:2")[len(self.jobs) % 3]
        if job_id := self.submit(name, held, min_cpus=cpus, num_tasks=cpus, tres_per_node=gpus):
            self.world.known_jobs.append((job_id, name))

    def submit(self, name: str, held: bool = False, **fields: Any) -> int:
        """Submit a batch job with the given `JobDescription` fields. Return its ID, or 0 if none was received."""
        record = JobDescription(
            user_id=self.uid, group_id=self.uid, name=name, script=f"#!/bin/sh\n# {name}\n{self.directives}",
            environment=["A=b"], work_dir="/tmp", time_limit=10, **fields,
        )  # fmt: skip
        record.spank_job_env = with_note(record.spank_job_env, ANYWHERE)  # Simulated nodes have no files.
        if held:
            record.priority = 0
        op = self._start_operation("submit", name)
        op.held = held
        response = self._call_controller(op, MessageType.REQUEST_SUBMIT_BATCH_JOB, record)
        if isinstance(response, SubmitResponse):
            op.job_id, op.code = response.job_id, 0  # An error code beside a job ID is only a warning.
            self.jobs.append((op.job_id, name))
        self._finish_operation(op, response)
        return op.job_id

    def request(self, msg_type: int, record: Any) -> Any:
        """Send a request that the linearizability check does not model, and return the response or None."""
        return self._call_controller(Operation(self.name, "other", "", self.scheduler.now_s), msg_type, record)

    def change_job(self, kind: str, job_id: int, name: str) -> None:
        """Cancel, hold or release a job."""
        op = self._start_operation(kind, name)
        op.job_id = job_id
        if kind == "cancel":
            record: Any = KillStep(step_id=StepId(job_id=job_id), sjob_id=str(job_id), signal=9)
            response = self._call_controller(op, MessageType.REQUEST_KILL_JOB, record)
        else:
            record = JobDescription(job_id=job_id, job_id_str=str(job_id), user_id=self.uid)
            record.priority, record.alloc_sid = (0, ALLOC_SID_USER_HOLD) if kind == "hold" else (INFINITE, 0)
            response = self._call_controller(op, MessageType.REQUEST_UPDATE_JOB, record)
        self._finish_operation(op, response)

    def _list_jobs(self) -> None:
        """Ask a controller for all jobs, and record their IDs and names in the request history."""
        op = self._start_operation("list", "")
        response = self._call_controller(op, MessageType.REQUEST_JOB_INFO, JobInfoRequest())
        if isinstance(response, JobInfoResponse):
            op.listed_jobs, op.code = {job.job_id: job.name or "" for job in response.jobs}, 0
        self._finish_operation(op, response)

    def poll_nodes(self, until_s: float) -> None:
        """Request node information until `until_s`, so that stale reads can be detected.

        `controller.ReadCheckingService` checks that each response is up to date.
        """
        while self.scheduler.now_s < until_s:
            op = self._start_operation("look", "")
            response = self._call_controller(op, MessageType.REQUEST_NODE_INFO, NodeInfoRequest())
            op.code = 0 if isinstance(response, NodeInfoResponse) else None
            self._finish_operation(op, response)
            self.scheduler.wait_for(
                lambda: False, self.scheduler.random.expovariate(1 / self.world.node_poll_interval_s), []
            )

    def _start_operation(self, kind: str, name: str) -> Operation:
        """Record the start of a client request in the simulation's history and return the record.

        `kind` is the action, such as "submit", and `name` is the job's name.
        """
        op = Operation(self.name, kind, name, self.scheduler.now_s)
        self.world.history.append(op)
        return op

    def _finish_operation(self, op: Operation, response: Any) -> None:
        """Record an operation's result and completion time, if it got a response."""
        if isinstance(response, ReturnCode | ReturnCodeText):
            op.code = response.return_code
        if op.code is not None:
            op.returned_s = self.scheduler.now_s
            self.world.checker.on_response(op)

    def _call_controller(self, op: Operation, msg_type: int, record: Any) -> Any:
        """Send a request with libslurm's failover rules, and return the response or None.

        The next controller is tried if one is unreachable or in standby. A request that was delivered but got no
        response is never resent.
        """
        names = list(self.world.controllers)
        start = self.scheduler.random.randrange(len(names))
        data = encode_request(msg_type, record, self.uid)
        for name in (*names[start:], *names[:start]):
            controller = self.world.controllers[name]
            exchange = SimExchange(self.world.network, self.name, name)
            op.controller = name
            if exchange.call(partial(controller.accept_request, data), TIMEOUT_S):
                response = decode_response(exchange.response)[1]
                if getattr(response, "return_code", 0) not in STANDBY_CODES:
                    return response
                op.maybe_forwarded = True
            elif exchange.maybe_delivered:
                return None
        return None
