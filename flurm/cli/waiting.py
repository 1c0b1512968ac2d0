"""What a controller that serves no clients yet waits for, in words for whoever looks after it."""

from __future__ import annotations

from typing import Any

from flurm.config import Config


def what_for(status: dict[str, Any], config: Config) -> str:
    """What `status` (of `/api/status`) says it waits for, and what to do about it; empty where it waits for nothing."""
    match status.get("waits_for"):
        case "to be added":
            return f"to be added: have a controller of the cluster run\n{_addition(config)}"
        case "a majority":
            others = ", ".join(sorted(config.members().keys() - {config.member_name})) or "the others"
            return (
                f"for a majority of the controllers: start {others}, too, unless their disks are lost "
                "(see Split brain in docs/operations.md). Where they run as a cluster that it does not "
                f"belong to yet, have one of them run\n{_addition(config)}"
            )
    return ""


def _addition(config: Config) -> str:
    return f"    flurm cluster add {config.member_name} {config.members()[config.member_name]}"
