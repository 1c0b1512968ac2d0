"""Named reboot and power saving programs: the `PowerAction` lines of slurm.conf.

The replicated state refers to an action as "PowerAction=NAME" in place of a program path, and the host that runs the
action looks it up in its own configuration. The prefix keeps the name of a deleted action, which may well be "reboot",
from being executed as a command.
"""

from flurm.config.records import Config, PowerActionConfig

_PREFIX = "PowerAction="


def find_action(config: Config, name: str | None) -> PowerActionConfig | None:
    """Return the power action with this name, ignoring case, or None."""
    return config.power_actions.get((name or "").lower())


def to_stored_program(config: Config, program: str) -> str:
    """Return the form in which the replicated state holds a program path or the name of a power action."""
    return _PREFIX + program if find_action(config, program) else program


def find_stored_action(config: Config, program: str) -> PowerActionConfig | None:
    """Return the controller's power action that a stored program refers to, or None."""
    action = find_action(config, program.removeprefix(_PREFIX)) if program.startswith(_PREFIX) else None
    return None if action is None or action.runs_on_node else action


def controller_reboot_program(config: Config, program: str | None) -> str | None:
    """Return the stored form of a reboot program or action if the controller runs it, and otherwise None."""
    action = find_action(config, program)
    on_controller = not action.runs_on_node if action else config.reboot_from_controller
    return to_stored_program(config, program) if program and on_controller else None
