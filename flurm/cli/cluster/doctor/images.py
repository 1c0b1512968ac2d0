"""Doctor checks of what this node needs to run container images."""

import os
import pwd
import socket
from collections.abc import Iterator
from pathlib import Path

from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, abbreviate_names, note, ok, warning
from flurm.config.hostnames import find_local_nodes
from flurm.config.plugstack import read_plugstack
from flurm.node.images import detection

_FIRST_USER_ID, _NOBODY = 1000, 65534
_REGISTER = "then restart flurmd"


def check(context: DoctorContext) -> Iterator[Finding]:
    """Yield the runtime that jobs with --container-image would use here, or what it lacks."""
    from flurm.node.daemon.settings import runtime_settings  # Slow to import.

    config = context.config
    if not (context.is_node_only or config.embedded_node or find_local_nodes(config.nodes, config.slurmd.node_name)):
        return
    host = socket.gethostname().partition(".")[0]
    settings = runtime_settings(config, config.node_spool_dir(config.slurmd.node_name or host, host))._replace(
        has_pyxis=detection.includes_pyxis(read_plugstack(config).plugins),
        has_nvidia_gpus=any(Path("/dev").glob("nvidia[0-9]*")) or Path("/dev/dxg").exists(),
    )
    runtime = detection.find_runtime(settings)
    for problem in runtime.problems:  # Most nodes without a runtime need none.
        level = note if settings.choice in (detection.AUTO, detection.DISABLED) else warning
        yield level(f"jobs with --container-image cannot run here: {problem.text}", f"{problem.advice}, {_REGISTER}")
    if runtime.problems:
        return
    yield ok(f"jobs with --container-image run with {runtime.program or runtime.kind}")
    if lack := runtime.gpu_problem:
        yield note(f"containers cannot use this node's GPUs: {lack.text}", f"{lack.advice}, {_REGISTER}")
    if runtime.kind == detection.PODMAN and (users := _users_without_subordinate_ids()):
        yield note(
            f"no subuid range for {abbreviate_names(users)}: in their containers, all files have one owner, "
            "and apt cannot change its user",
            "add unused ranges with `usermod --add-subuids FIRST-LAST --add-subgids FIRST-LAST USER`",
        )


def _users_without_subordinate_ids() -> list[str]:
    """Return the ordinary users who lack a range: all of them for root, and otherwise only the caller."""
    uid = os.geteuid()
    users = (e for e in pwd.getpwall() if e.pw_uid == uid != 0 or (not uid and _FIRST_USER_ID <= e.pw_uid < _NOBODY))
    return [user.pw_name for user in users if not detection.has_subordinate_ids(user.pw_name, user.pw_uid)]
