"""Doctor checks of whether cgroups enforce the memory and device limits of jobs."""

from collections.abc import Iterator

from flurm.cli.cluster.controller_problems import CGROUP_FALLBACKS
from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, note, ok
from flurm.node import cgroups
from flurm.portable import IS_LINUX
from flurm.util.terminal_text import pluralize

_FALLBACK = "memory limits are enforced by polling, and GPU access is restricted only by environment variables"


def check(context: DoctorContext) -> Iterator[Finding]:
    """Yield findings on the cgroup support that running nodes report, or else on this host's support."""
    service_advice = (
        "run the node daemon as a systemd service with a delegated cgroup; see deploy/systemd/flurmd.service"
    )
    if not IS_LINUX:
        yield note(
            f"this operating system has no cgroups: {_FALLBACK}", "use Linux compute nodes to confine jobs with cgroups"
        )
    elif context.status and context.status.get("nodes", {}).get("up"):
        unconfined = context.status.get("unconfined", {})
        for resource, count in unconfined.items():
            yield note(
                f"no cgroup controls {resource} on {pluralize(count, 'node')}: {CGROUP_FALLBACKS[resource]}",
                service_advice,
            )
        if not unconfined:
            yield ok("all nodes have the cgroup controllers that they need")
    elif not (cgroups.MOUNT / "cgroup.controllers").exists():
        advice = "boot with systemd.unified_cgroup_hierarchy=1; in a container, mount the cgroup2 file system"
        yield note(f"there is no cgroup v2 at {cgroups.MOUNT}: {_FALLBACK}", advice)
    elif (root := cgroups.delegated_root(enable_controllers=False)) is None:
        yield note(f"no cgroup is delegated to this process: {_FALLBACK}", service_advice)
    else:
        yield ok(f"{root} is delegated, so jobs get cgroups")
