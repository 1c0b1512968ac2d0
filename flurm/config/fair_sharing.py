"""The key `fair_sharing`, which changes the defaults of Slurm's keys for limits, priorities and preemption.

A key that the configuration sets keeps its value. The rules that Slurm has no key for are in
`flurm.core.jobs.fair_sharing` and `flurm.core.policy.quotas`.
"""

from collections.abc import Mapping

SLURM_DEFAULTS = {
    "AccountingStorageEnforce": "associations,limits,qos",
    "PriorityWeightFairShare": "100000",
    "PriorityWeightAge": "1000",
    "PriorityCalcPeriod": "1",
    "SchedulerParameters": "enable_user_top",
}
"""The defaults of [flurm.slurm]."""
_PREEMPTION = {"preempt_type": "preempt/qos", "preempt_mode": "REQUEUE"}


def preemption_defaults(explicit: Mapping[str, object]) -> dict[str, str]:
    """Return the defaults of [flurm], unless the configuration chooses another kind of preemption."""
    return _PREEMPTION if explicit.get("preempt_type", "preempt/qos") == "preempt/qos" else {}
