"""The daemon's side of plugins that are with it, or around a job: they are in processes of their own (`aside`).

A hook that *fails* has found a fault of the node, as in Slurm. One that crashes or hangs is `Broken`, which costs the
job that it was about, and nobody else.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import structlog

from flurm.config import ConfigError
from flurm.interpreter import package_environment
from flurm.node.run_program import patiently

__all__ = ["Broken", "Resident", "check_loads", "run_hook"]

PATIENCE_S = 30.0
"""For init and for slurmd_exit."""
HOOK_PATIENCE_S = 600.0
"""For job_prolog and job_epilog, where the site gives its own prologs and epilogs all the time that they take."""
_KILLED_S = 1.0

log = structlog.get_logger(__name__)


class Broken(Exception):
    """Plugins have crashed, or do not return."""


def run_hook(stack: dict[str, Any], hook: str, environment: dict[str, str], timeout_s: float | None) -> bool:
    """Calls job_prolog or job_epilog; False where a required plugin fails. Raises Broken."""
    aside = patiently(lambda: _Aside(stack | {"hook": hook, "environment": environment}))
    try:
        return aside.verdict(hook, timeout_s or HOOK_PATIENCE_S)
    finally:
        aside.end(_KILLED_S)


def check_loads(stack: dict[str, Any]) -> None:
    """Raises ConfigError where a required plugin cannot be loaded. One that crashes keeps no daemon from starting."""
    aside = _Aside(stack | {"only_loads": True})
    try:
        with contextlib.suppress(Broken):
            if not aside.verdict("dlopen", PATIENCE_S):
                raise _refusal(aside.complaints)
    finally:
        aside.end(_KILLED_S)


def _refusal(why: str) -> ConfigError:
    return ConfigError(f"a required SPANK plugin failed ({why})", file="plugstack.conf")


class Resident:
    """The plugins in slurmd context. `hooks` are those that they have."""

    def __init__(self) -> None:
        self.hooks: list[str] = []
        self._stack: dict[str, Any] = {}
        self._versions: list[object] = []
        self._aside: _Aside | None = None
        self._why_not = ""
        self._lock = threading.RLock()

    def change(self, stack: dict[str, Any]) -> None:
        """Has these in place of others. Raises ConfigError where a required one fails; the others are back then."""
        with self._lock:
            before, versions = self._stack, [_version_of(each["path"]) for each in stack.get("plugins", ())]
            if (stack, versions) == (before, self._versions):
                return
            self.stop()
            if not self._start(stack):
                self._start(before)
                raise _refusal(self._why_not)
            self._versions = versions

    def stop(self) -> None:
        """Has slurmd_exit called."""
        with self._lock:
            if self._aside is not None:
                self._aside.end(PATIENCE_S)
            self._aside, self._stack, self.hooks = None, {}, []

    def _start(self, stack: dict[str, Any]) -> bool:
        if not stack:
            return True
        aside, goes_on = _Aside(stack), True
        try:
            goes_on = aside.verdict("init", PATIENCE_S)
        except Broken as error:
            log.error("SPANK plugins failed in the slurmd context; continuing without them", reason=str(error))
        if goes_on:
            self._aside, self._stack, self.hooks = aside, stack, aside.hooks
        else:
            self._why_not = aside.complaints
            aside.end(_KILLED_S)
        return goes_on


def _version_of(path: str) -> object:
    """What is another once a plugin's file has been replaced."""
    try:
        found = Path(path).stat()
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size


class _Aside:
    def __init__(self, order: dict[str, Any]) -> None:
        self.hooks = ["job_prolog", "job_epilog"]
        """Until it has told."""
        self.complaints = ""
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", "flurm.node.spank.aside"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            cwd="/",
            env=package_environment(),
            process_group=0,
        )
        assert self._process.stdin is not None and self._process.stdout is not None
        self._orders, self._answers = self._process.stdin, self._process.stdout
        with contextlib.suppress(OSError):  # its end tells
            self._orders.write(json.dumps(order).encode() + b"\n")

    def verdict(self, hook: str, patience_s: float) -> bool:
        """Whether all may go on. Raises Broken, and has ended it then."""
        until_s, coming = time.monotonic() + patience_s, select.poll()
        coming.register(self._answers, select.POLLIN)
        while coming.poll(max(0.0, until_s - time.monotonic()) * 1000):
            if not (line := self._answers.readline()):
                self.end(_KILLED_S)
                raise Broken(f"a SPANK plugin has crashed in {hook}() with status {self._process.returncode}")
            told = json.loads(line)
            if "goes_on" in told:
                self.complaints = "; ".join(told["complaints"])
                return bool(told["goes_on"])
            self.hooks = told["hooks"]
        self.end(0)
        raise Broken(f"a SPANK plugin has not returned from {hook}() within {patience_s:g} s")

    def end(self, patience_s: float) -> None:
        """What plugins leave in the background lives on, unless they have to be killed."""
        self._orders.close()
        try:
            self._process.wait(patience_s)
        except subprocess.TimeoutExpired:
            with contextlib.suppress(OSError, subprocess.TimeoutExpired):
                os.killpg(self._process.pid, signal.SIGKILL)
                self._process.wait(_KILLED_S)
        self._answers.close()
