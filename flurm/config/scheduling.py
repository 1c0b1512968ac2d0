"""What a configuration says of priorities, preemption, backfill and reservations, as the core takes it."""

from __future__ import annotations

from flurm.config.records import Config
from flurm.config.show_fields import NO_VAL16
from flurm.config.slurmconf.kinds import lower_words
from flurm.core.records.record import UNLIMITED
from flurm.core.records.scheduling import Backfilling, Preempting, Priorities, Scheduling, Weights

__all__ = ["scheduling_of"]

MOST_PROMISES = 500
"""To the jobs of a partition, where all are to have one and bf_max_job_test says nothing."""


def scheduling_of(config: Config) -> Scheduling:
    """What the rules of the cluster go by."""
    over_run_s = UNLIMITED if config.resv_over_run >= NO_VAL16 else 60 * config.resv_over_run
    parts = _priorities(config), _preempting(config), _backfilling(config)
    return Scheduling(*parts, over_run_s, config.resv_prolog, config.resv_epilog)


def _priorities(config: Config) -> Priorities:
    weights = Weights(
        config.priority_weight_age, config.priority_weight_assoc, config.priority_weight_fair_share,
        config.priority_weight_job_size, config.priority_weight_partition, config.priority_weight_qos,
        config.priority_weight_tres or None,
    )  # fmt: skip
    return Priorities(
        weights=weights if weights != Weights() and config.priority_type == "priority/multifactor" else None,
        flags=tuple(sorted(lower_words(config.priority_flags))),
        favors_small=config.priority_favor_small,
        max_age_s=UNLIMITED if config.priority_max_age is None else 60 * config.priority_max_age,
        period_s=60 * (config.priority_calc_period or 5),
        half_life_s=60 * (config.priority_decay_half_life or 0),
        reset=config.priority_usage_reset_period.lower(),
    )


def _preempting(config: Config) -> Preempting:
    return Preempting(
        by=(config.preempt_type or "none").lower().removeprefix("preempt/"),
        modes=tuple(sorted(lower_words(config.preempt_mode) - {"off"})),
        exempt_s=config.preempt_exempt_s or 0,
        youngest_first=config.preempt_youngest_first,
        reorders=config.preempt_reorder_count,
        sends_user_signal=config.preempt_send_user_signal,
        slice_s=max(5, config.scheduler_time_slice),
    )


def _backfilling(config: Config) -> Backfilling:
    depth = config.bf_job_part_count_reserve
    return Backfilling(
        depth=(config.bf_max_job_test or MOST_PROMISES) if depth == 0 else depth,
        window_s=60 * config.bf_window,
        least_priority=config.bf_min_prio_reserve,
        least_age_s=config.bf_min_age_reserve,
        most_tried=config.bf_max_job_test,
        most_of_a_partition=config.bf_max_job_part,
        most_of_a_user=config.bf_max_job_user,
        most_starts=config.sched_max_job_start,
        limits_block=config.assoc_limit_stop,
    )
