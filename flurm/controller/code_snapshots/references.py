"""The gateway's queries of the replicated state. These functions run on threads of the controller."""

import socket
from itertools import chain
from typing import TYPE_CHECKING

from flurm.config.addresses import is_loopback
from flurm.controller.gateway.messages import HttpError
from flurm.raft.records import Configuration
from flurm.storage import code_backup
from flurm.util.throttle import throttled, yielding
from flurm.util.user_names import is_same_user

if TYPE_CHECKING:
    from flurm.controller.environment import ControllerSystem


def check_supported(system: ControllerSystem) -> None:
    """Raise HttpError while this controller's state is still empty, or too old to have jobs with snapshots."""
    if not system.env.published.has_live_version:
        raise HttpError(503, "this controller has not caught up with the cluster yet; try again")


def check_usable(system: ControllerSystem) -> None:
    """Raise HttpError if the cluster would reject a job with a snapshot, or a node could not download it."""
    check_supported(system)
    config = system.env.config
    if not config.gateway_port:
        own_names = {"localhost", config.slurmctld_host, socket.gethostname().partition(".")[0]}
        for node in system.env.published.cluster.nodes.values():
            if not (is_loopback(node.address or "") or own_names & {node.address, node.hostname, node.name}):
                advice = "run `flurm config set gateway_port=6814` on a cluster made by `flurm init`"
                raise HttpError(501, f"node {node.name} cannot reach the gateway, which has no port; {advice}")


def needed_snapshots(system: ControllerSystem, uid: int | None) -> dict[int, set[str]]:
    """Return the snapshots of unfinished jobs by owner. Raises HttpError if this controller may lack some jobs."""
    check_supported(system)
    published = system.env.published
    # After a long outage, the jobs that are still to be applied are all that keeps their snapshots from expiring.
    is_behind = published.consensus is not None and (
        published.leader is None or published.applied.term != published.consensus.term
    )
    if is_behind or published.is_diverged or system.env.clock.monotonic() >= published.recent_until_s:
        raise HttpError(503, "the controller has not caught up with a leader")
    with throttled():
        return code_backup.needed_snapshots(system.env.published.cluster, uid)


def is_needed_by_other(system: ControllerSystem, uid: int, name: str) -> bool:
    """Return whether another user with this uid has an unfinished job with a snapshot."""
    cluster = system.env.published.cluster
    specs = (cluster.jobs[job_id].spec for job_id in yielding(chain(cluster.pending, cluster.active)))
    with throttled():
        return any(spec.user_id == uid and spec.code and not is_same_user(spec.user_name, name) for spec in specs)


def membership(system: ControllerSystem) -> Configuration:
    """Return the Raft membership."""
    return system.env.published.members
