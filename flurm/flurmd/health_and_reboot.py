"""Execution of HealthCheckProgram and RebootProgram, each in its own thread."""

from __future__ import annotations

import os
import subprocess
import threading
from collections.abc import Callable
from functools import partial

import structlog

from flurm.flurmd.settings import FlurmdSettings
from flurm.node.prolog_epilog import health_environment
from flurm.node.run_program import run_site_program
from flurm.util.threads import background_thread

log = structlog.get_logger(__name__)


class NodeMaintenance:
    """The thread-safe runner of HealthCheckProgram and RebootProgram. `settings` returns current settings."""

    def __init__(self, settings: Callable[[], FlurmdSettings]) -> None:
        """Prepare to run HealthCheckProgram and RebootProgram. `settings` returns the current settings."""
        self._settings = settings
        self._checking = threading.Lock()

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

    def reboot(self, features: str) -> None:
        """Start RebootProgram with flurmd's environment, passing any features requested for the next boot."""
        programs = self._settings().programs
        if not programs.reboot:
            log.error("cannot reboot the node: RebootProgram is not set")
            return
        log.info("reboot requested; running RebootProgram", program=programs.reboot, features=features)
        background_thread(
            "reboots the node", partial(_run_reboot_program, programs.reboot, features, programs.slurm_conf)
        ).start()


def _run_reboot_program(program: str, features: str, slurm_conf: str) -> None:
    """Run RebootProgram, a path or a shell command, wait for it and log any failure.

    Non-empty `features` are passed as its argument, and `slurm_conf` as SLURM_CONF.
    """
    environment = os.environ | ({"SLURM_CONF": slurm_conf} if slurm_conf else {})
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
