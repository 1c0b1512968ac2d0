"""MCSPlugin and MCSParameters as settings of the state machine."""

import re
from collections.abc import Iterator

from flurm.config.accounting import build_accounting_settings
from flurm.config.records import Config
from flurm.core.records.mcs import Mcs

_SELECT = ("noselect", "ondemandselect", "select")
_OPTIONS = ("ondemand", "enforced", *_SELECT, "privatedata")


def build_mcs_settings(config: Config) -> Mcs | None:
    """Return the MCS settings, or None without a plugin."""
    if config.mcs_plugin is None:
        return None
    options = _parse_options(config)
    return Mcs(
        config.mcs_plugin,
        enforced="enforced" in options,
        select=next((mode for mode in _SELECT if mode in options), "ondemandselect"),
        private_data="privatedata" in options,
        groups=tuple(filter(None, config.mcs_parameters.partition(":")[2].split("|"))),
    )


def mcs_warnings(config: Config) -> Iterator[str]:
    """Warn about settings that Slurm accepts, but that isolate less than they appear to."""
    if (mcs := build_mcs_settings(config)) is None:
        return
    for option in sorted(_parse_options(config).difference(_OPTIONS)):
        yield f"MCSParameters: unknown option {option} is ignored; expected {', '.join(_OPTIONS)}"
    if mcs.plugin == "group" and not mcs.groups:
        yield "MCSParameters lists no groups, so mcs/group labels no job; append :GROUP|GROUP"
    if mcs.plugin == "account" and "associations" not in build_accounting_settings(config).enforced:
        yield "MCSPlugin=mcs/account lets users claim any account's label; set AccountingStorageEnforce=associations"
    if mcs.private_data and "jobs" not in config.private_data:
        yield "MCSParameters=privatedata hides no job without PrivateData=jobs"
    elif mcs.private_data and mcs.plugin == "label":
        yield "MCSParameters=privatedata shows all jobs to all users under mcs/label; remove it to keep jobs private"


def _parse_options(config: Config) -> set[str]:
    """Return the lowercase options in MCSParameters, without the group list."""
    return set(re.findall(r"\w+", config.mcs_parameters.partition(":")[0].lower()))
