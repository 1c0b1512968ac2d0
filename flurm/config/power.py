"""What a configuration says of power saving, as the core takes it, and what is wrong with that."""

from __future__ import annotations

from flurm.config.errors import ConfigError
from flurm.config.records import Config
from flurm.core.records.power import IS_OFF, KEPT_STATES, Kept, PowerSaving
from flurm.core.records.record import UNLIMITED

__all__ = ["check", "power_saving_of"]


def power_saving_of(config: Config) -> PowerSaving | None:
    """None unless there are both programs, and the cluster or a partition has a SuspendTime."""
    if not (config.resume_program and config.suspend_program and _has_a_time(config)):
        return None
    return PowerSaving(
        resume_program=config.resume_program,
        suspend_program=config.suspend_program,
        resume_fail_program=config.resume_fail_program,
        suspend_time_s=UNLIMITED if config.suspend_time is None else config.suspend_time,
        suspend_timeout_s=config.suspend_timeout,
        resume_rate=config.resume_rate,
        suspend_rate=config.suspend_rate,
        kept=Kept(config.suspend_exc_nodes, config.suspend_exc_parts, config.suspend_exc_states),
        keeps_changes=config.keep_power_save_settings,
        mends_nodes=config.idle_on_node_suspend,
        most_powered=config.max_powered_nodes,
        requeues_always=config.requeue_on_resume_failure,
    )


def check(config: Config, warnings: list[str]) -> None:
    """Tell of power saving that is only half there. Raises ConfigError where it would take nodes that are to stay."""
    if power_saving_of(config) is None:
        if config.resume_program or config.suspend_program or _has_a_time(config):
            warnings.append(IS_OFF)
        return
    from flurm.core.nodes.power.idle import kept_list  # every command reads the configuration

    file = config.slurm_conf or config.source or "defaults"
    for word in config.suspend_exc_nodes:
        if (found := kept_list(word)) is None:
            raise ConfigError(
                "expected a node list with an optional count, such as n[1-8] or n[1-8]:2",
                file=file,
                key="SuspendExcNodes",
                value=word,
            )
        if unknown := sorted(set(found[0]) - {node.name for node in config.nodes}):
            warnings.append(f"SuspendExcNodes: {unknown[0]} is not a configured node")
    for name in sorted(set(config.suspend_exc_parts) - {each.name for each in config.partitions}):
        warnings.append(f"SuspendExcParts: {name} is not a configured partition")
    for word in config.suspend_exc_states:
        if word.upper() not in KEPT_STATES:
            raise ConfigError(
                f"expected one or more of {', '.join(KEPT_STATES)}", file=file, key="SuspendExcStates", value=word
            )


def _has_a_time(config: Config) -> bool:
    return not {config.suspend_time, *(each.suspend_time for each in config.partitions)} <= {None, UNLIMITED}
