"""flurmd's side of SPANK plugins in the slurmd and job_script contexts (see `helper_process`).

As in Slurm, a hook that returns a failure indicates a fault of the node. A hook that crashes or hangs raises
`PluginCrashError`, which affects only its own job.
"""

import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping

import structlog

from flurm.config import ConfigError
from flurm.slurm.launch.sections import SpankStackSettings
from flurm.slurm.site_programs import retry_on_shortage
from flurm.util.file_stamp import FileStamp, file_stamp
from flurm.util.interpreter import package_environment

TIMEOUT_S = 30.0
"""The timeout for the init and slurmd_exit hooks."""
JOB_HOOK_TIMEOUT_S = 600.0
"""The timeout for job_prolog and job_epilog if the site sets no prolog or epilog timeout."""
_EXIT_TIMEOUT_S = 1.0

log = structlog.get_logger(__name__)


class PluginCrashError(Exception):
    """A SPANK plugin crashed or did not return in time."""


def run_hook(stack: SpankStackSettings, hook: str, environment: dict[str, str], timeout_s: float | None) -> bool:
    """Run the SPANK hook job_prolog or job_epilog in a subprocess.

    Return False if a required plugin fails. Raises PluginCrashError.
    """
    helper = retry_on_shortage(lambda: _HelperProcess({**stack, "hook": hook, "environment": environment}))
    try:
        return helper.wait_for_result(hook, timeout_s or JOB_HOOK_TIMEOUT_S)
    finally:
        helper.stop(_EXIT_TIMEOUT_S)


def check_plugins_load(stack: SpankStackSettings) -> None:
    """Raise ConfigError if a required SPANK plugin cannot be loaded in a trial subprocess.

    A crash is ignored and does not prevent startup.
    """
    helper = _HelperProcess({**stack, "only_loads": True})
    try:
        with contextlib.suppress(PluginCrashError):
            if not helper.wait_for_result("dlopen", TIMEOUT_S):
                raise _required_plugin_error(helper.errors)
    finally:
        helper.stop(_EXIT_TIMEOUT_S)


def _required_plugin_error(reason: str) -> ConfigError:
    """Return the plugstack.conf error that says why a required SPANK plugin failed."""
    return ConfigError(f"a required SPANK plugin failed ({reason})", file="plugstack.conf")


class SlurmdPlugins:
    """The long-lived SPANK plugins of the slurmd context. `hooks` lists the hooks that they implement."""

    def __init__(self) -> None:
        """Start with no SPANK plugins in the slurmd context. `reload` loads them in a subprocess."""
        self.hooks: list[str] = []
        self._stack: SpankStackSettings = {}
        self._fingerprints: list[FileStamp] = []
        self._helper: _HelperProcess | None = None
        self._failure_reason = ""
        self._lock = threading.RLock()

    def reload(self, stack: SpankStackSettings) -> None:
        """Restart the slurmd context's SPANK plugins if their settings or files have changed.

        If a required plugin fails, restart the previous stack and raise ConfigError.
        """
        with self._lock:
            previous, fingerprints = (
                self._stack,
                [file_stamp(plugin["path"]) for plugin in stack.get("plugins", ())],
            )
            if (stack, fingerprints) == (previous, self._fingerprints):
                return
            self.stop()
            if not self._start(stack):
                self._start(previous)
                raise _required_plugin_error(self._failure_reason)
            self._fingerprints = fingerprints

    def stop(self) -> None:
        """Call the SPANK plugins' slurmd_exit hook and stop the subprocess that runs them."""
        with self._lock:
            if self._helper is not None:
                self._helper.stop(TIMEOUT_S)
            self._helper, self._stack, self.hooks = None, {}, []

    def _start(self, stack: SpankStackSettings) -> bool:
        """Load the SPANK plugins in a subprocess and call init. Return False if a required one fails."""
        if not stack:
            return True
        helper, succeeded = _HelperProcess(stack), True
        try:
            succeeded = helper.wait_for_result("init", TIMEOUT_S)
        except PluginCrashError as error:
            log.error("SPANK plugins failed in the slurmd context; continuing without them", reason=str(error))
        if succeeded:
            self._helper, self._stack, self.hooks = helper, stack, helper.hooks
        else:
            self._failure_reason = helper.errors
            helper.stop(_EXIT_TIMEOUT_S)
        return succeeded


class _HelperProcess:
    """A subprocess that loads SPANK plugins and runs their hooks for flurmd."""

    def __init__(self, request: Mapping[str, object]) -> None:
        """Start a subprocess that loads SPANK plugins, and send it `request` without waiting for a result.

        The request holds the plugin stack and, optionally, a job hook with its environment, or "only_loads".
        """
        self.hooks = ["job_prolog", "job_epilog"]
        """Assumed until the helper reports the actual hooks."""
        self.errors = ""
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", "flurm.node.spank.helper_process"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            cwd="/",
            env=package_environment(),
            process_group=0,
        )
        assert self._process.stdin is not None and self._process.stdout is not None
        self._requests, self._replies = self._process.stdin, self._process.stdout
        with contextlib.suppress(OSError):  # A dead helper is detected by the next read.
            self._requests.write(json.dumps(request).encode() + b"\n")

    def wait_for_result(self, hook: str, timeout_s: float) -> bool:
        """Wait for the subprocess to run a SPANK hook, and return False if a required plugin failed.

        On a crash or timeout, stop the subprocess and raise PluginCrashError.
        """
        deadline_s, poller = time.monotonic() + timeout_s, select.poll()
        poller.register(self._replies, select.POLLIN)
        while poller.poll(max(0.0, deadline_s - time.monotonic()) * 1000):
            if not (line := self._replies.readline()):
                self.stop(_EXIT_TIMEOUT_S)
                raise PluginCrashError(f"a SPANK plugin has crashed in {hook}() with status {self._process.returncode}")
            reply = json.loads(line)
            if "goes_on" in reply:
                self.errors = "; ".join(reply["complaints"])
                return bool(reply["goes_on"])
            self.hooks = reply["hooks"]
        self.stop(0)
        raise PluginCrashError(f"a SPANK plugin has not returned from {hook}() within {timeout_s:g} s")

    def stop(self, timeout_s: float) -> None:
        """Close the SPANK subprocess's input and wait for it to exit; kill its group after the timeout.

        Background processes of plugins survive a normal exit.
        """
        self._requests.close()
        try:
            self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            with contextlib.suppress(OSError, subprocess.TimeoutExpired):
                os.killpg(self._process.pid, signal.SIGKILL)
                self._process.wait(_EXIT_TIMEOUT_S)
        self._replies.close()
