"""Locates cli_filter.lua."""

from pathlib import Path

from flurm.config.records import Config


def cli_filter_script_path(config: Config) -> Path | None:
    """Return the path of cli_filter.lua, or None if CliFilterPlugins does not name the Lua plugin."""
    if "lua" not in (name.strip().removeprefix("cli_filter/") for name in (config.cli_filter_plugins or "").split(",")):
        return None
    directory = Path(config.slurm_conf or config.source or "/etc/slurm/slurm.conf").parent
    return directory / (config.cli_filter_lua_path or "cli_filter.lua")
