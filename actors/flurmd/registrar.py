"""The actor that registers this node: at startup, on request, and when no controller is in contact.

Casts    "register"; "prolog failed": register and report that the node cannot run jobs
Infos    "register" (retry), "heartbeat", "partitions", "programs"
Effects  runs the health check before the first registration; sends registrations to the active controller;
         warns about requested partitions that lack this node, and about site programs that cannot run because
         the node has no slurm.conf
"""

import time
from typing import Any

import msgspec
import structlog

from flurm.net import rpc
from flurm.node import inventory
from flurm.node.daemon import feature_helpers
from flurm.node.daemon import messages as m
from flurm.node.daemon.controllers import ControllerClient, describe_controller_error, retry_delay_s, return_code
from flurm.node.daemon.environment import NodeEnvironment
from flurm.node.daemon.registration import (
    build_registration,
    configured_node_programs,
    effective_hardware,
    find_missing_partitions,
)
from flurm.node.daemon.settings import FlurmdSettings
from flurm.node.inventory import Hardware
from flurm.otp import GenServer, NoReply, Ok, OtpError, TimerRef
from flurm.slurm.gres_device import present_devices
from flurm.slurm.launch.spec import StepKey
from protocol.constants import MessageType, ShowFlag
from protocol.errno import Errno
from protocol.errors import ProtocolError
from protocol.hostlist import HostlistError
from protocol.messages import BuildInfoResponse, LastUpdate, PartitionInfoRequest, PartitionInfoResponse, ReturnCodeText

HEARTBEAT, PARTITIONS, PROGRAMS = "heartbeat", "partitions", "programs"
MAX_RETRY_DELAY_S = 10.0
PROPAGATION_DELAY_S = 1.0
"""The time after which every controller has applied a registration."""

log = structlog.get_logger(__name__)


class State(msgspec.Struct):
    """The node's registration status, failure count and retry timer."""

    settings: FlurmdSettings
    controllers: ControllerClient
    hardware: Hardware
    registered: bool = False
    should_join: bool = True
    """Whether a dynamic node sends its definition.

    It does so only at startup and on request, or a deleted node would return with its next heartbeat.
    """
    status: int = 0
    """The error code that the next registration reports for the last job."""
    failures: int = 0
    retry: TimerRef | None = None
    last_registered_s: float = 0.0
    missing_partitions: dict[str, str] = {}
    """The requested partitions that lack this node, with the reasons that were last logged."""
    checked_settings: FlurmdSettings | None = None
    """The settings for which the site programs were last checked. The check runs once per reconfiguration."""
    has_missing_device: bool = False
    """Whether a GRES device was missing at the last heartbeat."""
    due_to_silence: bool = False
    """Whether the controllers' silence is the only reason for the next registration."""


class Registrar(GenServer[NodeEnvironment]):
    """The actor that keeps this node registered with the controllers."""

    vsn = 1

    def init(self, args: dict[str, Any]) -> Ok:
        """Detect the node's hardware, start the heartbeat timer and queue the first registration."""
        env = self.system.env
        state = State(
            env.settings,
            env.controllers,
            effective_hardware(env.settings, inventory.detect_hardware(env.settings.tmp_fs)),
        )
        self.send_after(state.settings.heartbeat_s, HEARTBEAT)
        return Ok(state, continue_=m.REGISTER)

    def handle_continue(self, what: Any, state: State) -> NoReply:
        """Run the node's health check, then register with the controller for the first time."""
        if state.settings.checks_health_at_start:
            self.system.env.maintenance.run_health_check()
        self._register(state)
        return NoReply(state)

    def handle_cast(self, message: Any, state: State) -> NoReply:
        """Register the node again, on request with freshly detected hardware, or to report a failed prolog."""
        if message == m.PROLOG_FAILED:
            state.status, state.due_to_silence = Errno.ESLURMD_PROLOG_FAILED, False
            self._register(state)
        if message == m.REGISTER:
            state.settings = self.system.env.settings
            state.hardware = effective_hardware(state.settings, inventory.detect_hardware(state.settings.tmp_fs))
            state.should_join, state.due_to_silence = True, False
            self._register(state)
        return NoReply(state)

    def handle_info(self, message: Any, state: State) -> NoReply:
        """Handle the timers for a registration retry, the heartbeat, and the partition and program checks.

        A heartbeat registers the node again if the controllers have been silent, or if a GRES device is missing or has
        returned.
        """
        match message:
            case "register":
                state.retry = None
                self._register(state)
            case "heartbeat":
                silent_s = time.monotonic() - max(state.controllers.last_contact_monotonic_s, state.last_registered_s)
                devices = state.settings.node_gres.devices
                had_missing_device, state.has_missing_device = (
                    state.has_missing_device,
                    len(present_devices(devices)) < len(devices),
                )
                if (
                    silent_s >= state.settings.heartbeat_s * 0.9 or had_missing_device or state.has_missing_device
                ) and state.retry is None:
                    state.due_to_silence = not (had_missing_device or state.has_missing_device)
                    self._register(state)
                self.send_after(state.settings.heartbeat_s, HEARTBEAT)
            case "partitions":
                self._check_partitions(state)
            case "programs":
                self._check_site_programs(state)
        return NoReply(state)

    def _check_partitions(self, state: State) -> None:
        """Warn about requested partitions in which the controller does not list this node."""
        request = PartitionInfoRequest(show_flags=ShowFlag.ALL)
        try:
            response = state.controllers.call(MessageType.REQUEST_PARTITION_INFO, request).body
            if not isinstance(response, PartitionInfoResponse):
                return
            missing = find_missing_partitions(state.settings, response.partition_array)
        except (rpc.UnreachableError, ProtocolError, HostlistError) as error:
            log.debug("cannot check this node's partitions with the controller", reason=str(error))
            return
        for name, reason in missing.items():
            if state.missing_partitions.get(name) != reason:
                log.warning("node was not added to a partition that it requested", partition=name, reason=reason)
        state.missing_partitions = missing

    def _check_site_programs(self, state: State) -> None:
        """Warn if the controller configures a prolog or similar program that needs a local slurm.conf."""
        try:
            build_info = state.controllers.call(MessageType.REQUEST_BUILD_INFO, LastUpdate()).body
        except (rpc.UnreachableError, ProtocolError) as error:
            log.debug(
                "cannot query the controller for the configured prolog, epilog and other site programs",
                reason=str(error),
            )
            return
        state.checked_settings = state.settings
        if isinstance(build_info, BuildInfoResponse) and (keys := configured_node_programs(build_info)):
            log.warning(
                "prolog, epilog and other site programs will not run, because this node has no slurm.conf",
                keys=",".join(keys),
                remedy="set slurm_conf in the node's flurm.toml, or run `flurm slurmd --conf-server HOST`",
            )

    def _register(self, state: State) -> None:
        """Send this node's registration to the controller, and schedule a retry if it fails.

        If the node has meanwhile been deleted or taken over by another host, its stale steps are terminated.
        """
        if state.retry is not None:
            self.cancel_timer(state.retry)
            state.retry = None
        active_features = feature_helpers.query_active(state.settings.feature_helpers)
        try:
            steps = self.call(m.STEPS, m.ListSteps())
            response = state.controllers.register(
                lambda version: build_registration(
                    state.settings,
                    state.hardware,
                    steps,
                    version,
                    started_s=self.system.env.started_s,
                    now_s=int(time.time()),
                    first=not state.registered,
                    joins=state.should_join,
                    status=int(state.status),
                    due_to_silence=state.due_to_silence,
                    active_features=active_features,
                ),
            )
        except (rpc.UnreachableError, ProtocolError, OtpError) as error:
            self._retry_later(str(error), state)
            return
        code = response.body.return_code if isinstance(response.body, ReturnCodeText) else return_code(response)
        is_disowned = code == Errno.ESLURM_DUPLICATE_JOB_ID
        if is_disowned and (lost := _stale_steps(steps, response)):
            log.warning(
                "another host has registered under this node name, or the node was deleted; terminating the stale job "
                "steps on this host",
                steps=len(lost),
            )
            self.cast(m.STEPS, m.DisownSteps(lost))
        if code and not (is_disowned and state.due_to_silence):
            self._retry_later(describe_controller_error(code), state)
            return
        if not state.registered or state.failures:
            address, version = state.controllers.addresses[0], state.controllers.version
            log.info(
                "registered with the controller",
                controller=f"{address[0]}:{address[1]}",
                version=hex(version),
                jobs=len(steps),
            )
        if state.should_join and state.settings.partitions:
            self.send_after(PROPAGATION_DELAY_S, PARTITIONS)
        if not state.settings.programs.slurm_conf and state.checked_settings is not state.settings:
            self.send_after(PROPAGATION_DELAY_S, PROGRAMS)
        state.should_join, state.status = False, 0
        state.registered, state.failures, state.last_registered_s = True, 0, time.monotonic()

    def _retry_later(self, reason: str, state: State) -> None:
        """Log a failed node registration and schedule another attempt with backoff."""
        state.failures += 1
        delay_s = retry_delay_s(state.failures, MAX_RETRY_DELAY_S)
        log.warning("node registration failed; will retry", reason=reason, retry_s=round(delay_s, 1))
        state.retry = self.send_after(delay_s, m.REGISTER)

    def format_status(self, state: State) -> Any:
        """Return whether the node has registered, and the number of consecutive failed attempts."""
        return {"registered": state.registered, "failures": state.failures}


def _stale_steps(steps: tuple[StepKey, ...], response: rpc.RpcResponse) -> tuple[StepKey, ...]:
    """Return the local steps to terminate after another host has registered under this node's name.

    These are all steps except the srun steps of the latest runs of the jobs that the controller's `response` lists.
    """
    job_ids = (response.body.err_msg or "").split(",") if isinstance(response.body, ReturnCodeText) else []
    last_run = {key.job_id: key.restart_count for key in sorted(steps) if str(key.job_id) in job_ids}
    return tuple(key for key in steps if not (key.is_srun_step and last_run.get(key.job_id) == key.restart_count))
