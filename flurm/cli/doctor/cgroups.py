"""Control groups: whether the kernel holds jobs to their memory and devices, or FLURM does what it can without."""

from __future__ import annotations

from collections.abc import Iterator

from flurm.cli.doctor.findings import Finding, note, ok
from flurm.cli.doctor.place import Place
from flurm.cli.status import INSTEAD
from flurm.node import cgroups
from flurm.portable import IS_LINUX

_WITHOUT = "memory limits are enforced by polling, and GPU access is restricted only by environment variables"


def check(place: Place) -> Iterator[Finding]:
    """What the nodes of a running controller have said; else what one would find that is started from here."""
    service = "run the node daemon as a systemd service with a delegated cgroup; see deploy/systemd/flurmd.service"
    if not IS_LINUX:
        yield note(
            f"this operating system has no cgroups: {_WITHOUT}", "use Linux compute nodes to confine jobs with cgroups"
        )
    elif place.status and place.status.get("nodes", {}).get("up"):
        lacking = place.status.get("unconfined", {})
        for what, count in lacking.items():
            yield note(f"no cgroup controls {what} on {count} node{'s' * (count > 1)}: {INSTEAD[what]}", service)
        if not lacking:
            yield ok("all nodes have the cgroup controllers that they need")
    elif not (cgroups.MOUNT / "cgroup.controllers").exists():
        advice = "boot with systemd.unified_cgroup_hierarchy=1; in a container, mount the cgroup2 file system"
        yield note(f"there is no cgroup v2 at {cgroups.MOUNT}: {_WITHOUT}", advice)
    elif (root := cgroups.delegated_root(prepares=False)) is None:
        yield note(f"no cgroup is delegated to this process: {_WITHOUT}", service)
    else:
        yield ok(f"{root} is delegated, so jobs get cgroups")
