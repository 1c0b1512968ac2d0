"""Queries that fetch the observer's data from the running controller."""

import contextlib
import time
from typing import Any

import click
import msgspec

from flurm.cli.common import control_request
from flurm.cli.control import ask
from flurm.config import Config
from protocol import admin_requests as admin

MAX_RECORDED_MESSAGES = 30
MAX_JOBS = 500


class ControllerSnapshot(msgspec.Struct):
    """The data from one poll of the controller. `error` is set if the poll failed."""

    at_s: float
    tree: list[dict[str, Any]] = []
    status: dict[str, Any] = {}
    processes: dict[str, dict[str, Any]] = {}
    jobs: list[dict[str, Any]] = []
    counts: dict[str, int] = {}
    nodes: list[dict[str, Any]] = []
    scheduler: dict[str, Any] = {}
    error: str = ""

    @property
    def handled(self) -> int:
        """The total number of messages that all actors have handled."""
        return sum(row["handled"] for row in self.processes.values())


def fetch_snapshot(config: Config) -> ControllerSnapshot:
    """Poll the controller once. A failure is returned in the snapshot's `error`."""
    at_s = time.monotonic()
    try:
        return ControllerSnapshot(
            at_s,
            tree=control_request(config, "/api/tree"),
            status=ask(config, admin.GetStatus()),
            processes={row["pid"]: row for row in ask(config, admin.ListProcesses())},
            jobs=ask(config, admin.ListJobs(MAX_JOBS)),
            counts=ask(config, admin.CheckHealth())["jobs"],
            nodes=ask(config, admin.ListNodes()),
            scheduler=ask(config, admin.GetSchedulerStatus()),
        )
    except click.ClickException as error:
        return ControllerSnapshot(at_s, error=error.message)


def fetch_process_details(config: Config, pid: str) -> dict[str, Any]:
    """Return an actor's details and start recording its recent messages.

    Raises ClickException if the actor or the controller has exited.
    """
    ask(config, admin.RecordMessages(pid, MAX_RECORDED_MESSAGES))
    return ask(config, admin.GetProcess(pid))


def stop_recording(config: Config, pid: str) -> None:
    """Stop recording an actor's messages."""
    with contextlib.suppress(click.ClickException):
        ask(config, admin.RecordMessages(pid, 0))
