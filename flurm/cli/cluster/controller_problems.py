"""Descriptions of the problems that a running controller reports, for `flurm status` and `flurm doctor`."""

import errno
import os
from collections.abc import Iterator
from typing import Any

CGROUP_FALLBACKS = {
    "memory": "memory limits are enforced by polling, and CPUs are bound by affinity",
    "devices": "GPU access is restricted only by environment variables",
}
_FAILURES = (
    ("closed", "drained", "new jobs are rejected until you run `flurm resume`; reason: "),
    ("log_failure", "disk", "Raft log writes are failing, so this controller cannot store changes: "),
    ("snapshot_failure", "snapshots", "snapshot writes are failing, so the Raft log grows and restarts take longer: "),
    ("storage_damage", "damaged", ""),
    ("storage_repaired", "repaired", ""),
    ("not_voting", "raft", "this controller does not vote in Raft elections: "),
    ("checkpoint_failure", "checkpoints", "checkpoint writes are failing, so no recent checkpoint can be restored: "),
    ("scheduler_failure", "scheduler", ""),
    ("node_failure", "outage", ""),
    ("launch_failure", "launches", ""),
    ("clocks", "clocks", ""),
    ("state_divergence", "replica", ""),
)


def list_problems(status: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield (label, text) for each problem that a running controller reports."""
    if keys := status.get("awaits_restart"):
        yield "restart", f"restart the controller to apply the changes to {', '.join(keys)}"
    yield from ((label, f"{meaning}{status[key]}") for key, label, meaning in _FAILURES if status.get(key))
    yield from (("stuck", f"{name}: {reason}") for name, reason in status.get("stuck", {}).items())
    yield from (("failing", f"{task}: {reason}") for task, reason in status.get("failing", {}).items())


def web_ui_advice(failure: str) -> str:
    """Return advice for an error that kept the web UI from listening."""
    if failure == os.strerror(errno.EADDRNOTAVAIL):
        return "set http_host to an address of this host, then restart the controller"
    return "free the port or change http_port, then restart the controller"
