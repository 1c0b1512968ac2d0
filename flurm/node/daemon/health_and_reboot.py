"""Execution of HealthCheckProgram, the built-in health checks and RebootProgram, each in its own thread."""

import os
import shlex
import subprocess
import threading
from collections.abc import Callable
from functools import partial

import structlog
from msgspec.structs import replace

from flurm.net import rpc
from flurm.node.daemon.controllers import ControllerClient
from flurm.node.daemon.settings import FlurmdSettings
from flurm.node.gres.detect import GpuHost, detect_gpus
from flurm.node.gres.host import GpuDriverError
from flurm.node.health_checks import HealthCheckRunner
from flurm.node.prolog_epilog import health_environment
from flurm.slurm.site_programs import run_site_program
from flurm.util.threads import background_thread
from protocol.constants import MessageType
from protocol.errors import ProtocolError
from protocol.extensions import encode_request
from protocol.node_health import HealthChecks, HealthReport
from protocol.pauses import SERVICE_REBOOT

log = structlog.get_logger(__name__)
SERVICES = ("flurm.service", "flurmd.service")
SYSTEMCTL_TIMEOUT_S = 1.5


class NodeMaintenance:
    """The thread-safe runner of HealthCheckProgram and RebootProgram. `settings` returns current settings."""

    def __init__(self, settings: Callable[[], FlurmdSettings]) -> None:
        """Prepare to run HealthCheckProgram and RebootProgram. `settings` returns the current settings."""
        self._settings = settings
        self._checking = threading.Lock()
        self._builtin_checking, self._runner = threading.Lock(), HealthCheckRunner()
        self._logged_problems: tuple[str, ...] = ()

    def start_health_check(self) -> None:
        """Start HealthCheckProgram in the background, unless it is unset or already running."""
        if self._settings().programs.health_check:
            background_thread("runs the health check", self.run_health_check).start()

    def run_health_check(self) -> None:
        """Run HealthCheckProgram and wait for it, unless it is unset or already running.

        A failure is only logged. The program must act on its own findings.
        """
        settings = self._settings()
        programs = settings.programs
        if not programs.health_check or not self._checking.acquire(blocking=False):
            return
        try:
            environment = health_environment(settings.node_name)
            failure = run_site_program([programs.health_check], environment, programs.health_check_timeout_s)
        finally:
            self._checking.release()
        if failure is not None:
            log.error("node health check failed (HealthCheckProgram)", reason=failure)

    def start_builtin_checks(
        self, checks: HealthChecks, controllers: ControllerClient, reconfigure: Callable[[], None]
    ) -> None:
        """Run the built-in health checks in the background and report the result, unless they are already running.

        `reconfigure` is called when a GPU driver that had failed works again, so that the node registers its GPUs.
        """
        work = partial(self._run_builtin_checks, checks, controllers, reconfigure)
        background_thread("reports the node's health", work).start()

    def _run_builtin_checks(
        self, checks: HealthChecks, controllers: ControllerClient, reconfigure: Callable[[], None]
    ) -> None:
        settings = self._settings()
        if not self._builtin_checking.acquire(blocking=False):
            return
        try:
            checks = replace(checks, disks=(*checks.disks, settings.spool_dir))
            problems = self._runner.run(checks, settings.node_gres.devices)
            if problems and problems != self._logged_problems:
                log.error("node health check failed", problems="; ".join(problems))
            self._logged_problems = problems
            report = HealthReport(settings.node_name, problems, checks.is_in_service)
            controllers.call(MessageType.REQUEST_FORWARD_DATA, encode_request(report))
            self._runner.gpus.mark_reported()
            if settings.has_gpu_driver_error and _finds_gpus():
                reconfigure()
        except (rpc.UnreachableError, ProtocolError, OSError, RuntimeError) as error:
            log.warning("cannot report the node's health; the controller will ask again", reason=str(error))
        finally:
            self._builtin_checking.release()

    def reboot(self, features: str, action: str | None = None) -> None:
        """Start a power action or RebootProgram with flurmd's environment, passing any features for the next boot."""
        settings = self._settings()
        programs = settings.programs
        argv = settings.power_actions.get((action or programs.reboot).lower())
        if action == SERVICE_REBOOT:
            if not starts_at_boot():
                log.error("cannot reboot the node: no enabled systemd service would start FLURM again")
                return
            argv = ("systemctl", "reboot")
        if action and not argv:
            log.error("cannot reboot the node: its slurm.conf has no such PowerAction for slurmd", action=action)
            return
        if not (program := shlex.join(("exec", *argv)) if argv else programs.reboot):
            log.error("cannot reboot the node: RebootProgram is not set")
            return
        log.info("reboot requested; running RebootProgram", program=program, features=features)
        background_thread(
            "reboots the node", partial(_run_reboot_program, program, features, programs.slurm_conf, settings.node_name)
        ).start()


def starts_at_boot() -> bool:
    """Return whether this daemon runs as root on a machine whose systemd has one of FLURM's services enabled."""
    if os.geteuid() or not os.path.isdir("/run/systemd/system"):  # noqa: PTH112
        return False
    try:
        commands = (("systemctl", "is-enabled", unit) for unit in SERVICES)
        answers = (
            subprocess.run(argv, capture_output=True, check=False, timeout=SYSTEMCTL_TIMEOUT_S) for argv in commands
        )
        # It also succeeds for a unit that is static, or enabled only until the next boot.
        return any(answer.stdout.strip() == b"enabled" for answer in answers)
    except (OSError, subprocess.TimeoutExpired) as error:
        log.warning("cannot ask systemd whether FLURM starts at boot", reason=str(error))
        return False


def _finds_gpus() -> bool:
    try:
        return bool(detect_gpus(GpuHost(), "nvml"))
    except GpuDriverError:
        return False


def _run_reboot_program(program: str, features: str, slurm_conf: str, node_name: str) -> None:
    """Run RebootProgram, a path or a shell command, wait for it and log any failure.

    Non-empty `features` are passed as its argument, and `slurm_conf` as SLURM_CONF.
    """
    environment = os.environ | {"SLURM_NODE_NAME": node_name} | ({"SLURM_CONF": slurm_conf} if slurm_conf else {})
    is_shell_command = " " in program and not os.path.lexists(program)  # For example, "/sbin/shutdown -r now".
    argv = ["/bin/sh", "-c", f'{program} "$@"' if features else program, "sh"] if is_shell_command else [program]
    try:
        result = subprocess.run(
            [*argv, features] if features else argv,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            check=False,
            start_new_session=True,
        )
    except OSError as error:
        log.error("RebootProgram cannot be executed", program=program, reason=error.strerror)
        return
    if result.returncode:
        log.error("RebootProgram failed", program=program, status=result.returncode)
