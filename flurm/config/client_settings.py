"""Adapts the generated slurm.conf of a cluster that has none of its own to the clients of every supported release.

Slurm's commands parse the whole file, including settings that only concern daemons, and exit at a key, flag or plugin
that their release lacks. A site's own slurm.conf needs none of this, because it was written for the site's release.

An omitted setting that FLURM's own commands need is written as a comment, which they read.
"""

import json
import re
from pathlib import Path

from flurm.config.option_codes import SELECT_BITS
from flurm.config.slurmconf.keys import ExportPolicy, Key, Support
from flurm.config.srun_ports import parse_srun_ports

_USED_BY_CLIENTS = frozenset({
    "AccountingStoragePass", "BcastExclude", "BcastParameters", "CliFilterPlugins", "EioTimeout", "JobAcctGatherType",
    "JobCompType", "SbcastParameters", "SlurmctldTimeout", "X11Parameters",
})  # fmt: skip
"""The keys that clients get although FLURM's daemons do not implement them as Slurm's do."""
_PORTABLE_VALUES = {
    "AccountingStorageEnforce": "all|associations|limits|nojobs|nosteps|qos|safe|wckeys",
    "AccountingStoreFlags": "job_comment|job_env|job_script",
    "CliFilterPlugins": "(cli_filter/)?(lua|syslog|user_defaults)",
    "JobAcctGatherType": "jobacct_gather/(cgroup|linux|none)",
    "MpiDefault": "none|pmi2|pmix(_v[0-9])?",
    "PrologFlags": "Alloc|Contain|DeferBatch|NoHold|Serial|X11",
    "SelectType": "select/(cons_tres|linear)",
    "SelectTypeParameters": "|".join(SELECT_BITS.codes),
}
"""For a key that holds a list, the items that all releases know."""
_ALLOCATION_UNIT = re.compile("CR_((CPU|Core|Socket)(_Memory)?|Memory)", re.I)
_DAEMON_ONLY = frozenset(
    {"JobContainerType", "MCSParameters", "MCSPlugin", "ProctrackType", "ReconfigFlags", "TaskPluginParam"}
)
"""Supported keys that no client needs, and whose valid values depend on the release or on other keys."""
FLURM_CLIENT_KEYS = frozenset({"CliFilterParameters", "TaskPluginParam", "TopologyPlugin"})
"""The omitted keys that FLURM's commands use."""
_COMMENT_PREFIX = "#FLURM "


def portable_text(key: Key, text: str) -> str | None:
    """Return as much of a setting as every supported release of Slurm's clients accepts, or None to omit it."""
    is_wanted = key.state is Support.SUPPORTED or key.export is ExportPolicy.ALWAYS or key.name in _USED_BY_CLIENTS
    if key.since or key.until or key.name in _DAEMON_ONLY or not is_wanted:
        return None
    if key.name == "SrunPortRange":
        return f"{ports[0]}-{ports[-1]}" if (ports := parse_srun_ports(text)) else None
    if (key.name, text) == ("SelectType", "select/cons_res"):  # Slurm 23.11 merged this plugin into the other.
        return "select/cons_tres"
    if key.name not in _PORTABLE_VALUES:
        return text
    items = [item.strip() for item in text.split(",")]
    if key.name == "PrologFlags" and "runinjob" in map(str.lower, items):  # pam_slurm_adopt needs the implied flag.
        items.append("Contain")
    items = [item for item in items if re.fullmatch(_PORTABLE_VALUES[key.name], item, re.I)]
    if key.name == "SelectTypeParameters":  # Slurm allows only one unit of allocation.
        units = [item for item in items if _ALLOCATION_UNIT.fullmatch(item)]
        items = [*units[:1], *(item for item in items if item not in units)]
    return ",".join(items) or None


def format_comment(name: str, text: str) -> str:
    """Return the comment that gives FLURM's commands an omitted setting."""
    return f"{_COMMENT_PREFIX}{name}={json.dumps(text)}"


def read_comments(slurm_conf: Path) -> dict[str, str]:
    """Return the settings that `format_comment` has written to a file, by name. An unreadable file has none."""
    try:
        found = re.findall(rf'^{_COMMENT_PREFIX}(\w+)=(".*")$', slurm_conf.read_text(), re.M)
        return {name: json.loads(text) for name, text in found if name in FLURM_CLIENT_KEYS}
    except OSError, ValueError:
        return {}
