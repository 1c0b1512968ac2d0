"""Simulated node daemons, which follow the rules of `actors.flurmd.steps` but run no programs.

A job runs for a random time, and its completion is resent until a controller acknowledges it. A duplicate launch is
ignored. Jobs keep running when the daemon crashes. A power loss kills them, and the node reports that when it restarts.
`SpooledJob` holds the state that a real node keeps on disk.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from flurm.net import rpc
from flurm.simulation.tree.network import SimExchange
from protocol.codec import decode_body, encode_body, pack
from protocol.constants import AUTH_PLUGIN_NONE, NO_VAL, GresFlag, MessageType
from protocol.errno import Errno
from protocol.frame import AuthSection, Frame, decode_frame, encode_frame
from protocol.messages import BatchComplete, EpilogComplete, GresFound, GresFoundList, NodeRegistration, ReturnCode
from protocol.messages.common import StepId
from protocol.versions import Version

VERSION = Version.V24_11
RunKey = tuple[int, int]
"""A job ID and its restart count, which identify one run of the job."""
KILL_DELAY_RANGE_S = (0.05, 2.0)
TIMEOUT_S = 10.0
ACKNOWLEDGED_CODES = (
    0, Errno.ESLURM_INVALID_JOB_ID, Errno.ESLURM_ALREADY_DONE, Errno.ESLURM_JOB_FINISHED, Errno.ESLURM_JOB_PENDING,
)  # fmt: skip
KILLED_STATUS = 15
POWER_LOSS_STATUS = 9


class NoResponseError(Exception):
    """A controller accepted the message but did not respond."""


class ControllerUnreachableError(Exception):
    """Every controller was unreachable or in standby."""


class SpooledJob(msgspec.Struct):
    """The state of one job that survives a restart of the node daemon."""

    running: dict[RunKey, int] = {}
    """The number of CPUs of each active run."""
    unacknowledged: dict[RunKey, int] = {}
    acknowledged: set[RunKey] = set()
    terminating: bool = False


def encode_request(msg_type: int, record: Any, uid: int) -> bytes:
    """Encode a request frame as a client running as `uid` would send it."""
    auth = AuthSection(AUTH_PLUGIN_NONE, uid=uid, gid=uid)
    return encode_frame(Frame(msg_type, VERSION, 0, encode_body(msg_type, record, VERSION), auth))


def decode_response(data: bytes) -> tuple[int, Any]:
    """Decode a response frame into its message type and body."""
    frame = decode_frame(data[4:])
    return frame.msg_type, decode_body(frame.msg_type, frame.body, frame.version, trailing=True)


class SimNode:
    """A simulated compute node and its daemon."""

    def __init__(self, name: str, cpus: int, world: Any) -> None:
        """Create a compute node in the simulated cluster `world`, with no jobs and its daemon stopped."""
        self.name, self.cpus, self.world = name, cpus, world
        self.network = world.network
        self.scheduler = world.scheduler
        self.jobs: dict[int, SpooledJob] = {}
        self.is_up = False
        self.is_powered_down = False
        self.boot_count = 0
        self._controller_order = list(world.controllers)
        self._reset_volatile_state()

    def _reset_volatile_state(self) -> None:
        """Reset the state that is lost when the daemon stops."""
        self._finished_runs: set[RunKey] = set()
        self._revoked_at: dict[int, int] = {}
        self._outboxes: dict[int, deque[tuple[str, int, Any, Callable[[], None]]]] = {}
        self._registered = False
        self._registering = False
        self._must_reregister = False

    @property
    def busy_cpus(self) -> int:
        """The number of CPUs that running jobs currently use."""
        return sum(cpus for job in self.jobs.values() for cpus in job.running.values())

    def start(self) -> None:
        """Start the daemon, resend spooled completions and register, unless the node is powered down."""
        if self.is_up or self.is_powered_down:
            return
        self.is_up = True
        self.boot_count += 1
        for job_id, job in self.jobs.items():
            self._report_completions(job_id, job)
        self._register()

    def stop_daemon(self) -> None:
        """Kill the daemon and leave its jobs running."""
        if self.is_up:
            self.is_up = False
            self.scheduler.kill_tasks(self)
            self._reset_volatile_state()

    def lose_power(self) -> None:
        """Kill the daemon and all running jobs."""
        self.stop_daemon()
        for job in self.jobs.values():
            for key in list(job.running):
                del job.running[key]
                job.unacknowledged[key] = POWER_LOSS_STATUS

    def handle_request(self, msg_type: int, record: Any, exchange: SimExchange) -> bool:
        """Handle an RPC from a controller. Return False if the daemon is down."""
        if not self.is_up:
            return False
        match msg_type:
            case MessageType.REQUEST_BATCH_JOB_LAUNCH:
                self._reply(exchange, self._launch_job(record))
            case (
                MessageType.REQUEST_TERMINATE_JOB
                | MessageType.REQUEST_KILL_TIMELIMIT
                | MessageType.REQUEST_KILL_PREEMPTED
                | MessageType.REQUEST_ABORT_JOB
            ):
                self._reply(exchange, self._terminate_job(record))
            case MessageType.REQUEST_NODE_REGISTRATION_STATUS:
                self._register()
                self._reply(exchange, 0)
            case _:
                self._reply(exchange, 0)
        return True

    def _reply(self, exchange: SimExchange, code: int) -> None:
        """Answer a controller's RPC with a RESPONSE_SLURM_RC that carries `code`."""
        body = ReturnCode(return_code=int(code))
        exchange.reply(
            rpc.RpcResponse(Frame(MessageType.RESPONSE_SLURM_RC, VERSION), MessageType.RESPONSE_SLURM_RC, body)
        )

    def _launch_job(self, record: Any) -> int:
        """Start a batch job, unless the launch is a duplicate or revoked, and return the Slurm error code."""
        key = (record.job_id, record.restart_cnt)
        if key in self._finished_runs:
            return 0
        if record.cred.credential.ctime <= self._revoked_at.get(record.job_id, 0):
            return Errno.ESLURMD_CREDENTIAL_REVOKED
        job = self.jobs.setdefault(record.job_id, SpooledJob({}, {}, set()))
        if key in job.running or key in job.unacknowledged or key in job.acknowledged:
            return 0
        cpus = record.cpus_per_node[0]  # The batch script runs on the job's first node.
        job.running[key], job.terminating = cpus, False
        self.world.checker.on_job_started(self, key)
        due_s = self.scheduler.now_s + self.scheduler.random.uniform(*self.world.run_time_range_s)
        self.scheduler.call_at(due_s, lambda: self._on_run_ended(key, 0))
        return 0

    def _terminate_job(self, record: Any) -> int:
        """Revoke a job's credential, start killing its runs, and return the Slurm error code."""
        job_id = record.step_id.job_id
        self._revoked_at[job_id] = record.time
        job = self.jobs.get(job_id)
        if job is None:
            return Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE
        if not job.running and not job.unacknowledged:
            self._purge_job(job_id)
            return Errno.ESLURMD_KILL_JOB_ALREADY_COMPLETE
        job.terminating = True
        for key in list(job.running):
            due_s = self.scheduler.now_s + self.scheduler.random.uniform(*KILL_DELAY_RANGE_S)
            self.scheduler.call_at(due_s, lambda key=key: self._on_run_ended(key, KILLED_STATUS))
        if not job.running:
            self._report_epilog(job_id)
        return 0

    def _on_run_ended(self, key: RunKey, status: int) -> None:
        """Record the exit status of the run (job ID, restart count), and report it if the daemon is up."""
        job = self.jobs.get(key[0])
        if job is None or job.running.pop(key, None) is None:
            return
        job.unacknowledged[key] = status
        if self.is_up:
            self._report_completions(key[0], job)

    def _report_completions(self, job_id: int, job: SpooledJob) -> None:
        """Report a job's unacknowledged completions, and its epilog if termination has finished."""
        for key, status in job.unacknowledged.items():
            record = BatchComplete(job_id=job_id, job_rc=status, node_name=self.name)
            on_delivered = lambda key=key: self._mark_acknowledged(key)  # noqa: E731
            self._queue_message(
                job_id, f"end {key[1]}", MessageType.REQUEST_COMPLETE_BATCH_SCRIPT, record, on_delivered
            )
        if job.terminating and not job.running:
            self._report_epilog(job_id)

    def _report_epilog(self, job_id: int) -> None:
        """Queue a job's MESSAGE_EPILOG_COMPLETE for the controller, and purge the job once it is sent."""
        record = EpilogComplete(job_id=job_id, node_name=self.name)
        self._queue_message(
            job_id, "epilog", MessageType.MESSAGE_EPILOG_COMPLETE, record, lambda: self._purge_job(job_id)
        )

    def _mark_acknowledged(self, key: RunKey) -> None:
        """Record that a controller has acknowledged the completion of the run (job ID, restart count)."""
        job = self.jobs.get(key[0])
        if job is not None and job.unacknowledged.pop(key, None) is not None:
            job.acknowledged.add(key)

    def _purge_job(self, job_id: int) -> None:
        """Remove a job from the spool if all its runs have ended and been acknowledged."""
        job = self.jobs.get(job_id)
        if job is None or job.running or job.unacknowledged:
            return
        del self.jobs[job_id]
        self._finished_runs |= job.acknowledged

    def _queue_message(
        self, job_id: int, name: str, msg_type: int, record: Any, on_delivered: Callable[[], None]
    ) -> None:
        """Queue a job's message for the controller, unless one with the same name is already queued."""
        outbox = self._outboxes.setdefault(job_id, deque())
        if all(name != queued_name for queued_name, *_ in outbox):
            outbox.append((name, msg_type, record, on_delivered))
            if len(outbox) == 1:
                self.scheduler.spawn(lambda: self._drain_outbox(job_id), owner=self)

    def _drain_outbox(self, job_id: int) -> None:
        """Send a job's queued messages in order, retrying each with exponential backoff."""
        outbox = self._outboxes[job_id]
        while outbox:
            _, msg_type, record, on_delivered = outbox[0]
            retry_delay_s = 0.2
            while not self._try_send(msg_type, record):
                self._sleep(retry_delay_s)
                retry_delay_s = min(2 * retry_delay_s, 15.0)
            outbox.popleft()
            on_delivered()
        del self._outboxes[job_id]

    def _try_send(self, msg_type: int, record: Any) -> bool:
        """Send a message to the controller. Return False if it has to be retried."""
        try:
            _, response = self._call_controller(msg_type, record)
        except NoResponseError:
            return msg_type == MessageType.MESSAGE_EPILOG_COMPLETE
        except ControllerUnreachableError:
            return False
        return isinstance(response, ReturnCode) and response.return_code in ACKNOWLEDGED_CODES

    def _call_controller(self, msg_type: int, record: Any) -> tuple[int, Any]:
        """Try each controller in turn, and return the message type and body of the response.

        Raises `ControllerUnreachableError` or `NoResponseError`.
        """
        data = encode_request(msg_type, record, uid=0)
        for name in list(self._controller_order):
            controller = self.world.controllers[name]
            exchange = SimExchange(self.network, self.name, name)
            if exchange.call(partial(controller.accept_request, data), TIMEOUT_S):
                reply = decode_response(exchange.response)
                code = getattr(reply[1], "return_code", 0)
                if code in (Errno.ESLURM_IN_STANDBY_MODE, Errno.ESLURM_IN_STANDBY_USE_BACKUP):
                    continue
                self._prefer_controller(name)
                return reply
            if exchange.maybe_delivered:
                self._prefer_controller(name)
                raise NoResponseError
        raise ControllerUnreachableError

    def _prefer_controller(self, name: str) -> None:
        """Make later calls try this controller first."""
        self._controller_order.remove(name)
        self._controller_order.insert(0, name)

    def _register(self) -> None:
        """Start registering with the controller, or repeat the registration if one is in progress."""
        if self._registering:
            self._must_reregister = True
            return
        self._registering = True
        self.scheduler.spawn(self._register_until_done, owner=self)

    def _register_until_done(self) -> None:
        """Send the node's registration, with backoff, until one is accepted and no repeat is requested."""
        retry_delay_s = 0.2
        while True:
            self._must_reregister = False
            try:
                _, response = self._call_controller(
                    MessageType.MESSAGE_NODE_REGISTRATION_STATUS, self._build_registration()
                )
                accepted = not getattr(response, "return_code", 0)
            except ControllerUnreachableError, NoResponseError:
                accepted = False
            if accepted and not self._must_reregister:
                break
            self._sleep(retry_delay_s)
            retry_delay_s = 0.2 if accepted else min(2 * retry_delay_s, 10.0)
        self._registered, self._registering = True, False

    def _build_registration(self) -> NodeRegistration:
        """Build the node's registration: its CPUs, a GPU per CPU, and its running or unreported jobs."""
        job_ids = [job_id for job_id, job in self.jobs.items() if job.running or job.unacknowledged]
        gres = pack(
            GresFoundList(VERSION, [GresFound(count=self.cpus, config_flags=GresFlag.HAS_FILE, name="gpu")]), VERSION
        )
        return NodeRegistration(
            timestamp=int(1_700_000_000 + self.scheduler.now_s),
            slurmd_start_time=1_700_000_000 + self.boot_count,
            hostname=self.name,
            node_name=self.name,
            cpus=self.cpus,
            boards=1,
            sockets=1,
            cores=self.cpus,
            threads=1,
            real_memory=4000,
            up_time=int(self.scheduler.now_s) + 100,
            step_id=[StepId(job_id=job_id, step_id=0xFFFFFFFB, step_het_comp=NO_VAL) for job_id in sorted(job_ids)],
            flags=0 if self._registered else 2,
            gres_info_size=len(gres),
            gres_info=gres,
        )

    def _sleep(self, seconds: float) -> None:
        """Suspend the current simulation task for `seconds` of virtual time."""
        self.scheduler.wait_for(lambda: False, seconds, [])
