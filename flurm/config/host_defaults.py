"""The defaults of [flurm.slurm] that differ from Slurm's on every cluster without a slurm.conf.

Commands and node daemons read these keys, also on hosts that have only a copy of flurm.toml. So they are built in,
unlike the policy that a new cluster stores (`flurm.config.managed.new_cluster`).
"""

from collections.abc import Collection

_LIMIT_KEYS = frozenset({
    "PropagateResourceLimits", "PropagateResourceLimitsExcept",
    "propagate_resource_limits", "propagate_resource_limits_except",
})  # fmt: skip


def missing_from(keys: Collection[str]) -> dict[str, str]:
    """Return the defaults about which these keys of [flurm] and [flurm.slurm] say nothing."""
    defaults = {}
    if _LIMIT_KEYS.isdisjoint(keys):
        defaults["PropagateResourceLimitsExcept"] = "MEMLOCK"  # NCCL needs more locked memory than a login has.
    if "SrunPortRange" not in keys:
        defaults["SrunPortRange"] = "60001-63000"
    return defaults
