"""The "Cgroup Support Configuration" section of `scontrol show config`.

It shows the cgroup.conf next to the controller's slurm.conf, or Slurm's defaults. Node daemons read their own copy.
"""

from collections.abc import Mapping
from pathlib import Path

from flurm.config.slurmconf.companions import CGROUP_CONF
from flurm.config.slurmconf.parser import parse_file

FILE = CGROUP_CONF.file
_NEW_FORMAT_RELEASE = "23.11"
_OLD_DEFAULTS = {
    "AllowedKmemSpace": None, "AllowedRAMSpace": "100", "AllowedSwapSpace": "0", "CgroupAutomount": "no",
    "CgroupMountpoint": "/sys/fs/cgroup", "CgroupPlugin": None, "ConstrainCores": "no", "ConstrainDevices": "no",
    "ConstrainKmemSpace": "no", "ConstrainRAMSpace": "no", "ConstrainSwapSpace": "no", "IgnoreSystemd": "no",
    "IgnoreSystemdOnFailure": "no", "MaxKmemPercent": "100", "MaxRAMPercent": "100", "MaxSwapPercent": "100",
    "MemorySwappiness": None, "MinKmemSpace": "30", "MinRAMSpace": "30",
}  # fmt: skip
_NEW_DEFAULTS = {
    "AllowedRAMSpace": "100", "AllowedSwapSpace": "0", "CgroupMountpoint": "/sys/fs/cgroup",
    "CgroupPlugin": "autodetect", "ConstrainCores": "no", "ConstrainDevices": "no", "ConstrainRAMSpace": "no",
    "ConstrainSwapSpace": "no", "EnableControllers": "no", "IgnoreSystemd": "no", "IgnoreSystemdOnFailure": "no",
    "MaxRAMPercent": "100", "MaxSwapPercent": "100", "MemorySwappiness": "(null)", "MinRAMSpace": "30",
    "SystemdTimeout": "1000",
}  # fmt: skip
_PERCENT = {"AllowedRAMSpace", "AllowedSwapSpace", "MaxKmemPercent", "MaxRAMPercent", "MaxSwapPercent"}
_YES_NO = {name for name, usual in (*_OLD_DEFAULTS.items(), *_NEW_DEFAULTS.items()) if usual == "no"}


def read_cgroup_settings(slurm_conf: str, warnings: list[str]) -> dict[str, str]:
    """Return the raw settings of the cgroup.conf next to a slurm.conf.

    Errors are only added to `warnings`, because rejecting the file is up to the node daemon.
    """
    path = Path(slurm_conf).with_name(FILE)
    if not path.is_file():
        return {}
    parsed = parse_file(str(path), CGROUP_CONF)
    warnings += [*map(str, parsed.errors), *parsed.warnings]
    return {key: setting.value for key, setting in parsed.effective_settings().items()}


def cgroup_conf_errors(slurm_conf: str) -> list[str]:
    """Return the errors for which a node daemon would reject the cgroup.conf next to a slurm.conf."""
    path = Path(slurm_conf).with_name(FILE)
    return [*map(str, parse_file(str(path), CGROUP_CONF).errors)] if path.is_file() else []


def format_cgroup_settings(settings: Mapping[str, str], version_name: str) -> list[tuple[str, str | None]]:
    """Return the cgroup.conf (name, value) pairs that `scontrol show config` prints in a release.

    They are in that release's order, with its defaults for the keys that `settings` lacks.
    """
    new_format = version_name >= _NEW_FORMAT_RELEASE
    defaults: Mapping[str, str | None] = _NEW_DEFAULTS if new_format else _OLD_DEFAULTS
    return [
        (name, _format_value(name, settings.get(name, default), new_format=new_format))
        for name, default in defaults.items()
    ]


def is_yes(text: str) -> bool:
    """Return whether the text is one of Slurm's spellings of true."""
    return text.lower() in ("yes", "true", "up", "1")


def _format_value(name: str, text: str | None, *, new_format: bool) -> str | None:
    """Format a cgroup.conf value with its unit, as scontrol does. `new_format` means 23.11 or later."""
    if text is None:
        return None
    if name in _YES_NO:
        return "yes" if is_yes(text) else "no"
    if name in _PERCENT:
        try:
            return f"{float(text.rstrip('%')):.1f}%"
        except ValueError:
            return text
    if name in ("MinKmemSpace", "MinRAMSpace"):
        return f"{text}MB" if new_format else f"{text} MB"
    return f"{text} ms" if name == "SystemdTimeout" else text
