"""The actor that measures this node's GPUs and sends the samples to the leader (`protocol.gpu_samples`).

Infos    "sample", its own timer; RoundDone, from its thread
Effects  runs an NVML query, and sends a GpuReport

One round runs at a time. A report that does not arrive is dropped, and the leader notices the gap.
"""

from __future__ import annotations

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
from flurm.node.gres.sampling import GpuSampler
from flurm.node.nvml.client import NvmlError
from flurm.otp import GenServer, NoReply, Ok, OtpError
from flurm.util.linked_pool import LinkedPool
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.extensions import decode_reply, encode_request
from protocol.gpu_samples import GpuReport
from protocol.messages import BatchScript

DEFAULT_INTERVAL_S = 10
REGISTRATION_POLL_S = 0.5

log = structlog.get_logger(__name__)


class RoundDone(msgspec.Struct, frozen=True):
    """The end of a round, with the leader's interval if it answered, and the reason why nothing was measured."""

    interval_s: int | None = None
    failure: str | None = None


class State(msgspec.Struct):
    """The sampler and its thread, and the progress of the reports."""

    sampler: GpuSampler
    thread: LinkedPool | None = None
    interval_s: int = DEFAULT_INTERVAL_S
    sequence: int = 0
    started_s: float | None = None
    failure: str | None = None


class GpuReporter(GenServer[NodeEnvironment]):
    """The actor that reports the use of this node's GPUs."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Start the first round at once."""
        self.send_after(0, "sample")
        return Ok(State(GpuSampler()))

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Start a round, or schedule the next one."""
        match message:
            case "sample":
                self._start_round(state)
            case RoundDone(interval_s, failure):
                if failure and not state.failure:
                    log.warning("cannot measure the GPUs; they do not count as idle or occupied", reason=failure)
                state.interval_s, state.failure = interval_s or state.interval_s, failure
                due_s = (state.started_s or 0) + state.interval_s
                self.send_after(max(state.interval_s / 2, due_s - self.monotonic_s()), "sample")
        return NoReply(state)

    def terminate(self, reason: Any, state: State) -> None:
        """Shut down the thread without waiting for it."""
        if state.thread is not None:
            state.thread.shutdown(wait=False, cancel_futures=True)

    def _start_round(self, state: State) -> None:
        env, now_s = self.system.env, self.monotonic_s()
        if env.controllers.is_slurmctld or not any(
            device.name == GPU and device.files for device in env.settings.node_gres.devices
        ):
            self.send_after(DEFAULT_INTERVAL_S, "sample")
        elif not env.controllers.last_contact_s:  # Until then, the controller may turn out to be slurmctld.
            self.send_after(REGISTRATION_POLL_S, "sample")
        else:
            window_s = state.interval_s if state.started_s is None else now_s - state.started_s
            state.started_s, state.sequence = now_s, state.sequence + 1
            state.thread = state.thread or LinkedPool("measures the GPUs", 1)
            try:
                state.thread.submit(self._run_round, state.sampler, state.sequence, window_s)
            except RuntimeError as error:  # No thread could be started.
                state.thread.shutdown(wait=False, cancel_futures=True)
                state.thread = None
                self.system.info(self.pid, RoundDone(failure=str(error)))

    def _run_round(self, sampler: GpuSampler, sequence: int, window_s: float) -> None:
        """Measure and report. This runs in the actor's thread."""
        settings, interval_s, failure = self.system.env.settings, None, None
        try:
            try:
                samples = sampler.sample(settings.node_gres.devices, window_s, self._find_job_pids)
            except (NvmlError, OSError, OtpError) as error:
                samples, failure = (), str(error)
            interval_s = self._send(GpuReport(settings.node_name, sequence, samples))
        finally:
            self.system.info(self.pid, RoundDone(interval_s, failure))

    def _find_job_pids(self) -> dict[int, int]:
        steps, spool_dir = self.system.call(m.STEPS, m.ListSteps(), CALL_TIMEOUT_S), self.system.env.settings.spool_dir
        return {pid: key.job_id for key in steps for pid in usage.step_pids(spool_dir, key)}

    def _send(self, report: GpuReport) -> int | None:
        """Send a report to the first controller that serves it, and return the interval that the leader wants."""
        controllers, request = self.system.env.controllers, encode_request(report)
        # `call` would count as contact, and so keep a node that the leader has set down from registering again.
        for address in controllers.addresses:
            try:
                response = controllers.call_one(address, MessageType.REQUEST_FORWARD_DATA, request)
                if isinstance(response.body, BatchScript):
                    controllers.prefer(address)
                    if (reply := decode_reply(report, response.body)).should_register and report.sequence > 1:
                        self.system.cast(m.REGISTRAR, m.REGISTER)
                    return reply.interval_s
                if return_code(response) not in STANDBY_ERRORS:
                    break
            except (rpc.UnreachableError, ProtocolError) as error:
                log.debug("cannot send GPU samples", address=address, reason=str(error))
        return None
