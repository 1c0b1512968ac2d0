"""How strictly jobs are held to their memory.

A site with a slurm.conf gets what slurmd would do: many ask for no limit, and their jobs rely on that.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from flurm.config.records import Config
from flurm.config.show_cgroup import is_yes

__all__ = ["percent_in", "strictness"]

_NOT_SAID_MIB = 1
"""What a node has whose declaration names no memory, and so each of its jobs."""


def strictness(config: Config, node_name: str, cgroup_conf: Mapping[str, str]) -> dict[str, Any]:
    """The fields of `Settings` that say it."""
    node = config.node(node_name)
    if node is not None and node.real_memory_mib == _NOT_SAID_MIB:
        return {"ram_percent": 0.0}
    swap_percent = percent_in(cgroup_conf.get("AllowedSwapSpace", ""))
    if config.slurm_conf is None or config.over_memory_kill:
        return {"swap_percent": swap_percent}
    ram, swap = (is_yes(cgroup_conf.get(key, "")) for key in ("ConstrainRAMSpace", "ConstrainSwapSpace"))
    if "cgroup" not in (config.task_plugin or "") or not (ram or swap):
        return {"ram_percent": 0.0}
    allowed = percent_in(cgroup_conf.get("AllowedRAMSpace", "100")) if ram else 100 + swap_percent
    return {
        "ram_percent": allowed,
        "least_ram_mib": int(percent_in(cgroup_conf.get("MinRAMSpace", "30"))),
        "swap_percent": (swap_percent if ram else 0.0) if swap else None,
    }


def percent_in(text: str) -> float:
    """The number that a value begins with, as in `12.5%`; 0 where there is none."""
    number = re.match(r"[0-9]*\.?[0-9]+", text)
    return float(number[0]) if number else 0.0
