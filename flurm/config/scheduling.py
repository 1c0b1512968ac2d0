"""Converts the priority, preemption, backfill and reservation settings for the state machine."""

from flurm.config.option_codes import NO_VAL16
from flurm.config.records import Config
from flurm.config.slurmconf.value_types import parse_option_set
from flurm.core.records.record import UNLIMITED
from flurm.core.records.scheduling import (
    BackfillSettings,
    PreemptSettings,
    PrioritySettings,
    PriorityWeights,
    SchedulingSettings,
)

MAX_BACKFILL_RESERVATIONS = 500
"""The limit per partition if every job should get a backfill reservation and bf_max_job_test is unset."""


def build_scheduling_settings(config: Config) -> SchedulingSettings:
    """Build the state machine's scheduling settings from the configuration."""
    over_run_s = UNLIMITED if config.resv_over_run >= NO_VAL16 else 60 * config.resv_over_run
    sections = _priority_settings(config), _preemption_settings(config), _backfill_settings(config)
    return SchedulingSettings(*sections, over_run_s, config.resv_prolog, config.resv_epilog)


def _priority_settings(config: Config) -> PrioritySettings:
    """Convert the Priority* configuration keys to the scheduler's settings, with times in seconds.

    The weights are None unless priority/multifactor is selected and at least one weight is set.
    """
    weights = PriorityWeights(
        config.priority_weight_age, config.priority_weight_assoc, config.priority_weight_fair_share,
        config.priority_weight_job_size, config.priority_weight_partition, config.priority_weight_qos,
        config.priority_weight_tres or None,
    )  # fmt: skip
    return PrioritySettings(
        weights=weights if weights != PriorityWeights() and config.priority_type == "priority/multifactor" else None,
        flags=tuple(sorted(parse_option_set(config.priority_flags))),
        favors_small=config.priority_favor_small,
        max_age_s=UNLIMITED if config.priority_max_age is None else 60 * config.priority_max_age,
        period_s=60 * (config.priority_calc_period or 5),
        half_life_s=60 * (config.priority_decay_half_life or 0),
        reset=config.priority_usage_reset_period.lower(),
    )


def _preemption_settings(config: Config) -> PreemptSettings:
    """Convert the Preempt* keys and SchedulerTimeSlice (at least 5 s) to the scheduler's settings."""
    return PreemptSettings(
        by=(config.preempt_type or "none").lower().removeprefix("preempt/"),
        modes=tuple(sorted(parse_option_set(config.preempt_mode) - {"off"})),
        exempt_s=config.preempt_exempt_s or 0,
        min_exempt_priority=config.min_exempt_priority,
        youngest_first=config.preempt_youngest_first,
        reorders=config.preempt_reorder_count,
        sends_user_signal=config.preempt_send_user_signal,
        slice_s=max(5, config.scheduler_time_slice),
    )


def _backfill_settings(config: Config) -> BackfillSettings:
    """Convert the bf_* and related SchedulerParameters options to the backfill scheduler's settings."""
    depth = config.bf_job_part_count_reserve
    return BackfillSettings(
        depth=(config.bf_max_job_test or MAX_BACKFILL_RESERVATIONS) if depth == 0 else depth,
        window_s=60 * config.bf_window,
        min_prio_reserve=config.bf_min_prio_reserve,
        min_age_reserve_s=config.bf_min_age_reserve,
        max_job_test=config.bf_max_job_test,
        max_job_part=config.bf_max_job_part,
        max_job_user=config.bf_max_job_user,
        max_job_start=config.sched_max_job_start,
        assoc_limit_stop=config.assoc_limit_stop,
        interval_s=config.bf_interval,
        max_time_s=config.bf_max_time,
        max_job_assoc=config.bf_max_job_assoc,
        max_job_user_part=config.bf_max_job_user_part,
        max_backfill_starts=config.bf_max_job_start,
        max_array_reservations=config.bf_max_job_array_resv,
        one_reservation_per_job=config.bf_one_resv_per_job,
        reserves_licenses=config.bf_licenses,
        prefers_busy_nodes=config.bf_busy_nodes,
        hetjob_priority=config.bf_hetjob_prio,
    )
