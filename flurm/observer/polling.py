"""Queries that fetch the observer's data from the running controller."""

from __future__ import annotations

import contextlib
import time
from typing import Any

import msgspec

from flurm.cli.common import ControlPermissionError, NotRunningError, control_request
from flurm.config import Config

__all__ = ["ControllerSnapshot", "fetch_process_details", "fetch_snapshot", "stop_recording"]

MAX_RECORDED_MESSAGES = 30

_EXPRESSION = """{
    "status": status(),
    "processes": recon.processes(),
    "jobs": job_manager.queue(limit=500),
    "counts": health.check()["jobs"],
    "nodes": node_manager.list_nodes(),
    "scheduler": scheduler.status(),
}"""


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
        tree = control_request(config, "/api/tree")
        data = _evaluate(config, _EXPRESSION)
    except (NotRunningError, ControlPermissionError, ValueError) as error:
        return ControllerSnapshot(at_s, error=str(error))
    processes = {row["pid"]: row for row in data.pop("processes")}
    return ControllerSnapshot(at_s, tree=tree, processes=processes, **data)


def fetch_process_details(config: Config, pid: str) -> dict[str, Any]:
    """Return an actor's details and start recording its recent messages.

    Raises `NotRunningError`, or ValueError if the actor has exited.
    """
    info: dict[str, Any] = _evaluate(config, f"(sys.log({pid!r}, {MAX_RECORDED_MESSAGES}), recon.info({pid!r}))[1]")
    return info


def stop_recording(config: Config, pid: str) -> None:
    """Stop recording an actor's messages."""
    with contextlib.suppress(NotRunningError, ValueError):
        _evaluate(config, f"sys.log({pid!r}, 0)")


def _evaluate(config: Config, source: str) -> Any:
    """Evaluate a Python expression in the running controller and return its value.

    Raises ValueError if the evaluation fails.
    """
    response = control_request(config, "/control/eval", method="POST", body={"source": source, "json": True})
    if response["error"]:
        raise ValueError(response["error"])
    return response["value"]
