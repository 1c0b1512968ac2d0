"""The front page's notes on the safety of work: the "failover" and "copies" lines of `flurm status`."""

import os
from typing import Any

import anyio.to_thread
import msgspec

from flurm.bridge.jobs.single_copies import summarize_for_caller
from flurm.client import tolerance
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.controller.environment import ControllerSystem
from flurm.core.records.cluster import Cluster
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages import rows
from flurm.web.pages.request import PageRequest
from flurm.web.viewer import has_hidden_partitions
from protocol.auth import Identity
from protocol.extensions import GetFaultTolerance
from protocol.job_copies import JobGroup

TTL_S, MAX_WAIT_S = 3.0, 1.0


async def gather(page: PageRequest) -> None:
    """Ask the leader how many machines may fail. All open pages share one request."""
    system, config = page.site.system, page.context.config
    is_of_interest = config.slurm_conf is None or len(config.controllers) > 1
    if is_of_interest and page.viewer.can_see_nodes() and system.env.listener.is_open:
        page.gathered["tolerance"] = await page.site.controllers.get(
            "tolerance", lambda _: anyio.to_thread.run_sync(_ask_leader, system), TTL_S, max_wait_s=MAX_WAIT_S
        )
    else:
        page.gathered.pop("tolerance", None)


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the safety notes."""
    known, failover = page.gathered.get("tolerance"), ""
    if page.site.system.env.published.is_alone and page.viewer.can_see_nodes():
        known, failover = None, "the majority is lost, so the cluster waits for more controllers"
    elif "tolerance" in page.gathered:
        failover = tolerance.describe(known) if known else "the leader has not said how many machines may fail"
    context = page.context
    single = summarize_for_caller(context)
    sees_all_nodes = page.viewer.can_see_nodes() and not has_hidden_partitions(context)
    return {
        "failover": failover,
        "survives_failure": bool(known and known["failures"] and not known["failed"]),
        "single_copies": single if sees_all_nodes and single.jobs else None,
        "single_jobs": [(group, _url_of(group, context.cluster)) for group in single.groups],
        "has_more_single_jobs": sum(group.count for group in single.groups) < single.jobs,
    }


def _url_of(group: JobGroup, cluster: Cluster) -> str | None:
    if (job := cluster.jobs.get(group.job_id)) is None:
        return None
    return f"/arrays/{job.array.job_id}" if job.array and group.count > 1 else rows.job_url(job)


def _ask_leader(system: ControllerSystem) -> dict[str, Any] | None:
    try:
        return msgspec.structs.asdict(
            ask(HttpUser(system, Identity(os.getuid(), os.getgid())).ask, GetFaultTolerance())
        )
    except PersistentRpcError, RpcError, CommandError:
        return None
