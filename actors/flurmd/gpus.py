"""The actor that measures this node's GPUs and sends the samples to the leader (`protocol.gpu_samples`).

Casts    AwaitGpuRelease (`flurm.node.gres.release`) and MeasureGpus, which each start a round early
Infos    "sample", its own timer; RoundDone, from its thread
Effects  runs an NVML query, sends a GpuReport, and answers the steps actor with GpusReleased and GpusMeasured

One round runs at a time. A report that does not arrive is dropped, and the leader notices the gap.
"""

from collections.abc import Collection, Iterable
from typing import Any

import msgspec
import structlog

from flurm.core.records.gres import GPU
from flurm.net import rpc
from flurm.node.daemon import messages as m
from flurm.node.daemon import usage
from flurm.node.daemon.controllers import STANDBY_ERRORS, return_code
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.daemon.rpc_exchange import CALL_TIMEOUT_S
from flurm.node.gres.release import ReleaseCheck, Wait
from flurm.node.gres.sampling import GpuSampler, numbered_gpus
from flurm.node.nvml.client import NvmlError
from flurm.node.step_events import StepEnded
from flurm.otp import GenServer, NoReply, Ok, OtpError, TimerRef
from flurm.util.linked_pool import LinkedPool
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.extensions import decode_reply, encode_request
from protocol.gpu_samples import GpuReport, GpuSample, NextReport
from protocol.messages import BatchScript

DEFAULT_INTERVAL_S = 10
REGISTRATION_POLL_S = 0.5
MIN_RELEASE_POLL_S, RELEASE_POLL_FRACTION = 0.2, 0.1
"""While a job waits for the driver, the time between rounds is this fraction of the wait so far."""

log = structlog.get_logger(__name__)


class Round(msgspec.Struct, frozen=True):
    """One measurement and its report, with the requests that had arrived when it began."""

    sequence: int
    window_s: float
    waits: dict[int, Wait]
    failed_steps: tuple[StepEnded, ...]
    reported: frozenset[int]
    overdue_s: float


class RoundDone(msgspec.Struct, frozen=True):
    """The end of a round, with the leader's interval if it answered, and the reason why nothing was measured."""

    reported: frozenset[int]
    finished: tuple[int, ...] = ()
    interval_s: int | None = None
    failure: str | None = None


class State(msgspec.Struct):
    """The sampler and its thread, the progress of the reports, and the requests of the steps actor."""

    sampler: GpuSampler
    timer: TimerRef
    thread: LinkedPool | None = None
    interval_s: int = DEFAULT_INTERVAL_S
    sequence: int = 0
    started_s: float | None = None
    failure: str | None = None
    is_measuring: bool = False
    has_new_request: bool = False
    waits: dict[int, Wait] = msgspec.field(default_factory=dict)
    failed_steps: list[StepEnded] = msgspec.field(default_factory=list)
    reported: frozenset[int] = frozenset()
    """The GPUs whose memory is overdue."""


class GpuReporter(GenServer[NodeEnvironment]):
    """The actor that reports the use of this node's GPUs."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Start the first round at once, and have the requests repeated that an earlier actor has not answered."""
        self.system.cast(m.STEPS, m.ResendReports())
        return Ok(State(GpuSampler(), self.send_after(0, "sample")))

    def handle_cast(self, message: m.AwaitGpuRelease | m.MeasureGpus, state: State) -> NoReply:
        """Note a request for the next round, and start that as soon as possible."""
        match message:
            case m.AwaitGpuRelease(job_id, files):
                state.waits.setdefault(job_id, Wait(self._indexes_of(files), self.monotonic_s()))
            case m.MeasureGpus(event):
                state.failed_steps.append(event)
        state.has_new_request = True
        self._start_round(state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Start a round, or schedule the next one."""
        match message:
            case "sample":
                self._start_round(state)
            case RoundDone():
                self._finish_round(message, state)
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        """Shut down the thread without waiting for it."""
        if state.thread is not None:
            state.thread.shutdown(wait=False, cancel_futures=True)

    def _indexes_of(self, files: Collection[str]) -> frozenset[int]:
        gpus = numbered_gpus(self.system.env.settings.node_gres.devices)
        return frozenset(index for index, gpu in enumerate(gpus) if gpu.files[0] in files)

    def _start_round(self, state: State) -> None:
        if state.is_measuring:
            return
        self.cancel_timer(state.timer)
        env, now_s = self.system.env, self.monotonic_s()
        if env.controllers.is_slurmctld or not any(
            device.name == GPU and device.files for device in env.settings.node_gres.devices
        ):
            self._answer(state.waits, state.failed_steps)
            state.waits, state.failed_steps = {}, []
            state.timer = self.send_after(DEFAULT_INTERVAL_S, "sample")
        elif not env.controllers.last_contact_s:  # Until then, the controller may turn out to be slurmctld.
            state.timer = self.send_after(REGISTRATION_POLL_S, "sample")
        else:
            window_s = state.interval_s if state.started_s is None else now_s - state.started_s
            state.started_s, state.sequence = now_s, state.sequence + 1
            overdue_s = now_s - env.settings.kill_wait_s
            work = Round(state.sequence, window_s, {**state.waits}, (*state.failed_steps,), state.reported, overdue_s)
            state.is_measuring, state.has_new_request, state.failed_steps = True, False, []
            state.thread = state.thread or LinkedPool("measures the GPUs", 1)
            try:
                state.thread.submit(self._run_round, state.sampler, work)
            except RuntimeError as error:  # No thread could be started.
                state.thread.shutdown(wait=False, cancel_futures=True)
                state.thread = None
                self.system.info(self.pid, RoundDone(state.reported, failure=str(error)))

    def _finish_round(self, done: RoundDone, state: State) -> None:
        if done.failure and not state.failure:
            log.warning("cannot measure the GPUs; they do not count as idle or occupied", reason=done.failure)
        if overdue := done.reported - state.reported:
            log.warning("the driver has not released the GPU memory of a job within KillWait", gpus=sorted(overdue))
        state.interval_s, state.failure = done.interval_s or state.interval_s, done.failure
        state.is_measuring, state.reported = False, done.reported
        for job_id in done.finished:
            del state.waits[job_id]
        state.timer = self.send_after(self._delay_s(state), "sample")

    def _delay_s(self, state: State) -> float:
        """Return the time until the next round."""
        if state.has_new_request:
            return 0
        now_s = self.monotonic_s()
        regular_s = max(state.interval_s / 2, (state.started_s or 0) + state.interval_s - now_s)
        polls_s = (MIN_RELEASE_POLL_S + RELEASE_POLL_FRACTION * (now_s - each.since_s) for each in state.waits.values())
        return min([regular_s, *polls_s])

    def _run_round(self, sampler: GpuSampler, work: Round) -> None:
        """Measure, report and answer. This runs in the actor's thread."""
        done = RoundDone(work.reported)
        try:
            samples, failure = self._measure(sampler, work)
            check = ReleaseCheck.of(samples, work.waits.values(), work.reported, work.overdue_s)
            name = self.system.env.settings.node_name
            reply = self._send(GpuReport(name, work.sequence, tuple(map(check.to_report, samples))))
            finished = check.finished(work.waits, reply.withheld if reply else ())
            self._answer(finished, work.failed_steps)
            done = RoundDone(check.reported, tuple(finished), reply.interval_s if reply else None, failure)
        finally:
            self.system.info(self.pid, done)

    def _measure(self, sampler: GpuSampler, work: Round) -> tuple[tuple[GpuSample, ...], str | None]:
        """Return the samples, or none and the reason."""
        devices = self.system.env.settings.node_gres.devices
        try:
            held = self._indexes_of(self.system.call(m.STEPS, m.ListHeldGpus(), CALL_TIMEOUT_S)) | work.reported
            return sampler.sample(devices, work.window_s, self._find_job_pids, held), None
        except (NvmlError, OSError, OtpError) as error:
            return (), str(error)

    def _answer(self, job_ids: Iterable[int], failed_steps: Iterable[StepEnded]) -> None:
        for job_id in job_ids:
            self.system.cast(m.STEPS, m.GpusReleased(job_id))
        for event in failed_steps:
            self.system.cast(m.STEPS, m.GpusMeasured(event))

    def _find_job_pids(self) -> dict[int, int]:
        steps, spool_dir = self.system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S), self.system.env.settings.spool_dir
        return {pid: key.job_id for key in steps for pid in usage.step_pids(spool_dir, key)}

    def _send(self, report: GpuReport) -> NextReport | None:
        """Send a report to the first controller that serves it, and return the leader's reply."""
        controllers, request = self.system.env.controllers, encode_request(report)
        # `call` would count as contact, and so keep a node that the leader has set down from registering again.
        for address in controllers.addresses:
            try:
                response = controllers.call_one(address, MessageType.REQUEST_FORWARD_DATA, request)
                if isinstance(response.body, BatchScript):
                    controllers.prefer(address)
                    if (reply := decode_reply(report, response.body)).should_register and report.sequence > 1:
                        self.system.cast(m.REGISTRAR, m.REGISTER)
                    return reply
                if return_code(response) not in STANDBY_ERRORS:
                    break
            except (rpc.UnreachableError, ProtocolError) as error:
                log.debug("cannot send GPU samples", address=address, reason=str(error))
        return None
