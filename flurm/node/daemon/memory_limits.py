"""The settings that determine how strictly job memory limits are enforced.

With a slurm.conf, flurmd behaves like slurmd: many sites configure no enforcement, and their jobs rely on that.
"""

import re
from collections.abc import Mapping
from typing import Any

from flurm.config.records import Config
from flurm.config.show_cgroup import is_yes

_TABLE_DEFAULTS = {"ConstrainRAMSpace": "yes", "ConstrainSwapSpace": "yes", "MinRAMSpace": "0"}
"""The defaults of [flurm.cgroup], which give the same limits as no table."""
_UNSPECIFIED_MEMORY_MIB = 1
"""The memory of a node defined without RealMemory, and thus of each of its jobs."""


def memory_limit_settings(config: Config, node_name: str, cgroup_conf: Mapping[str, str]) -> dict[str, Any]:
    """Return the RAM and swap limit fields of flurmd's settings, from the configuration and cgroup.conf."""
    node = config.node(node_name)
    if node is not None and node.real_memory_mib == _UNSPECIFIED_MEMORY_MIB:
        return {"ram_percent": 0.0}
    swap_percent = parse_percent(cgroup_conf.get("AllowedSwapSpace", ""))
    has_table = config.slurm_conf is None and bool(config.cgroup)
    if (config.slurm_conf is None and not has_table) or config.over_memory_kill:
        return {"swap_percent": swap_percent}
    if has_table:
        cgroup_conf = {**_TABLE_DEFAULTS, **cgroup_conf}
    ram, swap = (is_yes(cgroup_conf.get(key, "")) for key in ("ConstrainRAMSpace", "ConstrainSwapSpace"))
    if not (has_table or "cgroup" in (config.task_plugin or "")) or not (ram or swap):
        return {"ram_percent": 0.0}
    allowed = parse_percent(cgroup_conf.get("AllowedRAMSpace", "100")) if ram else 100 + swap_percent
    return {
        "ram_percent": allowed,
        "min_ram_mib": int(parse_percent(cgroup_conf.get("MinRAMSpace", "30"))),
        "swap_percent": (swap_percent if ram else 0.0) if swap else None,
    }


def parse_percent(text: str) -> float:
    """Return the leading number of a value such as `12.5%`, or 0 if there is none."""
    match = re.match(r"[0-9]*\.?[0-9]+", text)
    return float(match[0]) if match else 0.0
