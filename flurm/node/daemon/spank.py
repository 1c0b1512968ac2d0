"""Loading of the site's SPANK plugins into flurmd's settings, at startup and on reconfigure."""

import msgspec
import structlog

from flurm.config import Config
from flurm.config.plugstack import PluginLine, read_plugstack
from flurm.node.daemon.settings import FlurmdSettings
from flurm.node.prolog_epilog import SPANK_MARKER
from flurm.node.spank.daemon_side import SlurmdPlugins, check_plugins_load
from flurm.slurm.launch.sections import SpankStackSettings
from flurm.slurm.spank.library import DEBUG, INFO

log = structlog.get_logger(__name__)


def load_plugins(settings: FlurmdSettings, config: Config, slurmd_plugins: SlurmdPlugins) -> FlurmdSettings:
    """Load plugstack.conf into `slurmd_plugins` and return the updated settings. Raises ConfigError."""
    plugins, errors = read_plugstack(config)
    for text in errors:
        log.error(text)
    programs, stack = settings.programs, _stack_settings(plugins, settings, config)
    slurmd_plugins.reload(stack)
    programs = msgspec.structs.replace(
        programs,
        spank=stack,
        prolog=(SPANK_MARKER, *programs.prolog) if "job_prolog" in slurmd_plugins.hooks else programs.prolog,
        epilog=(SPANK_MARKER, *programs.epilog) if "job_epilog" in slurmd_plugins.hooks else programs.epilog,
    )
    return msgspec.structs.replace(settings, programs=programs)


def check_plugins(settings: FlurmdSettings, config: Config) -> None:
    """Raise ConfigError if a required SPANK plugin cannot be loaded.

    No hook is called, because another flurmd's plugins may still be active.
    """
    if stack := _stack_settings(read_plugstack(config).plugins, settings, config):
        check_plugins_load(stack)


def _stack_settings(plugins: list[PluginLine], settings: FlurmdSettings, config: Config) -> SpankStackSettings:
    """Return the SPANK plugin list with the slurm.conf path and log level, or {} without plugins."""
    level = DEBUG if config.log_level == "debug" else INFO
    return {"plugins": plugins, "slurm_conf": settings.programs.slurm_conf, "level": level} if plugins else {}
