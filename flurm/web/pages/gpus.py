"""The GPU page, which shows the listing of `flurm gpus`. A follower asks the leader, which alone has the samples."""

from collections import Counter
from typing import Any

import anyio.to_thread

from flurm.bridge.gpus.listing import list_gpus
from flurm.client.extensions import ask
from flurm.controller.environment import ControllerSystem
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages.request import PageRequest
from protocol.auth import Identity
from protocol.extensions import ListGpus
from protocol.gpu_samples import GpuInfo, GpuState, total_by_model, total_by_user

ALWAYS_REFRESH = True
TTL_S, PAGE_SIZE, MAX_USERS = 2.0, 200, 12
CSS_CLASSES = {
    GpuState.ALLOCATED: "gpu",
    GpuState.OCCUPIED: "waits",
    GpuState.UNAVAILABLE: "bad",
    GpuState.FREE: "good",
}


async def gather(page: PageRequest) -> None:
    """On a follower, fetch the user's listing from the leader. All of the user's open pages share one request."""
    system, uid = page.site.system, page.context.uid
    page.gathered["listing"] = None
    if not system.env.published.is_active_leader and page.viewer.can_see_nodes():
        page.gathered["listing"] = await page.site.gpu_listings.get(
            uid, lambda _: anyio.to_thread.run_sync(_ask_leader, system, uid), TTL_S, max_wait_s=TTL_S
        )


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the GPU page, filtered by `state`, by the whole name `user` and by `q`."""
    context, env, query = page.context, page.site.system.env, page.query
    gpus = page.gathered["listing"]
    lacks_samples = gpus is None and not env.published.is_active_leader
    if gpus is None:
        context.gpu_samples = env.gpu_samples
        gpus = list_gpus(context)
    models, holders = total_by_model(gpus), total_by_user(gpus)
    if name := query.get("user"):
        gpus = [gpu for gpu in gpus if any(job.user == name for job in gpu.jobs)]
    if text := query.get("q", "").strip().lower():
        gpus = [gpu for gpu in gpus if text in _searchable_text(gpu)]
    counts = Counter(gpu.state for gpu in gpus)
    if selected := query.get("state"):
        gpus = [gpu for gpu in gpus if gpu.state == selected]
    offset = page.list_offset(len(gpus), PAGE_SIZE)
    return {
        "can_see_nodes": page.viewer.can_see_nodes(),
        "lacks_samples": lacks_samples,
        "models": models,
        "users": holders[:MAX_USERS],
        "css_classes": CSS_CLASSES,
        "counts": counts,
        "gpus": gpus[offset : offset + PAGE_SIZE],
        "offset": offset,
        "total": len(gpus),
        "per_page": PAGE_SIZE,
    }


def _searchable_text(gpu: GpuInfo) -> str:
    jobs = (f"{job.job} {job.name} {job.user}" for job in gpu.jobs)
    return " ".join((gpu.node, gpu.model, *jobs, *(process.user or "" for process in gpu.outside))).lower()


def _ask_leader(system: ControllerSystem, uid: int) -> list[GpuInfo] | None:
    try:
        return ask(HttpUser(system, Identity(uid, uid)).ask, ListGpus())
    except PersistentRpcError:  # The page then shows the allocations alone, and says so.
        return None
