"""Validates the power saving settings and converts them for the state machine."""

from flurm.config.errors import ConfigError
from flurm.config.power_actions import to_stored_program
from flurm.config.records import Config
from flurm.core.records.power import EXCLUDABLE_STATES, POWER_SAVING_OFF, PowerSaving, SuspendExclusions
from flurm.core.records.record import UNLIMITED


def build_power_saving(config: Config) -> PowerSaving | None:
    """Return the power saving settings, or None if power saving is disabled.

    It requires ResumeProgram, SuspendProgram and a SuspendTime on the cluster, a partition or a node.
    """
    if not (config.resume_program and config.suspend_program and _has_suspend_time(config)):
        return None
    return PowerSaving(
        resume_program=to_stored_program(config, config.resume_program),
        suspend_program=to_stored_program(config, config.suspend_program),
        resume_fail_program=config.resume_fail_program and to_stored_program(config, config.resume_fail_program),
        suspend_time_s=UNLIMITED if config.suspend_time is None else config.suspend_time,
        suspend_timeout_s=config.suspend_timeout,
        resume_rate=config.resume_rate,
        suspend_rate=config.suspend_rate,
        exclusions=SuspendExclusions(config.suspend_exc_nodes, config.suspend_exc_parts, config.suspend_exc_states),
        keeps_changes=config.keep_power_save_settings,
        idle_on_node_suspend=config.idle_on_node_suspend,
        max_powered_nodes=config.max_powered_nodes,
        requeues_always=config.requeue_on_resume_failure,
    )


def check_power_saving(config: Config, warnings: list[str]) -> None:
    """Warn about incomplete power saving settings, and raise ConfigError for malformed exclusions.

    Ignoring a malformed exclusion would power down nodes that must stay up.
    """
    if build_power_saving(config) is None:
        if config.resume_program or config.suspend_program or _has_suspend_time(config):
            warnings.append(POWER_SAVING_OFF)
        return
    from flurm.core.nodes.power.idle import parse_node_exclusion  # Lazy, because every command loads this module.

    file = config.slurm_conf or config.source or "defaults"
    for entry in config.suspend_exc_nodes:
        if (parsed := parse_node_exclusion(entry)) is None:
            raise ConfigError(
                "expected a node list with an optional count, such as n[1-8] or n[1-8]:2",
                file=file,
                key="SuspendExcNodes",
                value=entry,
            )
        if unknown := sorted(set(parsed[0]) - {node.name for node in config.nodes}):
            warnings.append(f"SuspendExcNodes: {unknown[0]} is not a configured node")
    for name in sorted(set(config.suspend_exc_parts) - {partition.name for partition in config.partitions}):
        warnings.append(f"SuspendExcParts: {name} is not a configured partition")
    for entry in config.suspend_exc_states:
        if entry.upper() not in EXCLUDABLE_STATES:
            raise ConfigError(
                f"expected one or more of {', '.join(EXCLUDABLE_STATES)}",
                file=file,
                key="SuspendExcStates",
                value=entry,
            )


def _has_suspend_time(config: Config) -> bool:
    """Return whether the cluster, a partition or a node has a finite SuspendTime."""
    times = {partition.suspend_time for partition in config.partitions} | {node.suspend_time for node in config.nodes}
    return not {config.suspend_time, *times} <= {None, UNLIMITED}
