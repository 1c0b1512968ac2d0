"""A pytest plugin that captures the commands which tests apply, as input for the corpus.

The tests of a release describe its rules, so their commands reach nearly every branch of `apply`. Only the inputs are
captured here. Tests may patch the rules, so `corpus.record` computes the results later in a clean process.
"""

import contextlib
import os
import threading
from dataclasses import dataclass, field

import msgspec
import pytest

import flurm.core.apply
from flurm.core import commands, snapshot
from flurm.core.jobs import validation
from flurm.core.records.cluster import Cluster

OUTPUT_VARIABLE = "FLURM_CAPTURE"
MAX_LOGS_PER_TEST = 40
MAX_COMMANDS_PER_TEST = 1500
MAX_ROWS = 300


@dataclass
class CapturedLog:
    """A sequence of commands that a test applied, with the states before and after."""

    first: Cluster
    last: Cluster
    commands: list = field(default_factory=list)
    """Pairs of a command and whether the test continued with the resulting state."""


_logs: list[CapturedLog] = []
_applying = threading.local()
_apply, _check = flurm.core.apply.apply, validation.validate_submission


def _capture(before, command, after=None):
    if sum(len(log.commands) for log in _logs) >= MAX_COMMANDS_PER_TEST:
        return
    if len(before.jobs) + len(before.nodes) + len(before.replies) > MAX_ROWS:
        return
    before = before.with_(touched=None)
    log = next((log for log in reversed(_logs) if log.last.version == before.version and log.last == before), None)
    if log is None:
        if len(_logs) >= MAX_LOGS_PER_TEST:
            return
        _logs.append(log := CapturedLog(before, before))
    log.commands.append((command, after is not None))
    if after is not None:
        log.last = after.with_(touched=None)


def _capturing_apply(cluster, command):
    _applying.active = True
    try:
        outcome = _apply(cluster, command)
    finally:
        _applying.active = False
    _capture(cluster, command, outcome.cluster)
    return outcome


def _capturing_check(cluster, command, *args, **options):
    """Capture commands that the leader refuses to propose. They still reach the log if the state changes late."""
    refusal = _check(cluster, command, *args, **options)
    if refusal is not None and not getattr(_applying, "active", False):
        _capture(cluster, command)
    return refusal


def pytest_load_initial_conftests():
    flurm.core.apply.apply, validation.validate_submission = _capturing_apply, _capturing_check


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(item):
    with open(os.environ[OUTPUT_VARIABLE], "ab") as output:
        for log in _logs:
            # Some tests build values that no log or snapshot can hold.
            with contextlib.suppress(OverflowError, TypeError, NotImplementedError, UnicodeError):
                encoded = [(commands.encode(command), is_kept) for command, is_kept in log.commands]
                output.write(msgspec.msgpack.encode((item.nodeid, snapshot.dump(log.first), encoded)))
    _logs.clear()
