"""What the front page says about the safety of work: the "failover" and "copies" lines of `flurm status`."""

from __future__ import annotations

import os
from typing import Any

import anyio.to_thread
import msgspec

from flurm.client import tolerance
from flurm.client.errors import CommandError, RpcError
from flurm.client.extensions import ask
from flurm.controller.environment import ControllerSystem
from flurm.web.auth import HttpUser, PersistentRpcError
from flurm.web.pages.request import PageRequest
from protocol.auth import Identity
from protocol.extensions import GetFaultTolerance

__all__ = ["gather", "view"]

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
    if "tolerance" in page.gathered:
        failover = tolerance.describe(known) if known else "the leader has not said how many machines may fail"
    return {"failover": failover, "survives_failure": bool(known and known["failures"] and not known["failed"])}


def _ask_leader(system: ControllerSystem) -> dict[str, Any] | None:
    try:
        return msgspec.structs.asdict(ask(HttpUser(system, Identity(os.getuid(), os.getgid())).ask, GetFaultTolerance()))
    except (PersistentRpcError, RpcError, CommandError):
        return None
