"""Comparison of scontrol's output for a slurm.conf under slurmctld and under FLURM.

The sample files are those of conf_summary.py. record_scontrol_output.py records the output of COMMANDS under slurmctld
22.05 and 24.11 with the clients of the same release, and runs those clients against FLURM. `normalize` removes what
varies between runs. KNOWN_DIFFERENCES lists the remaining differences and their reasons.
"""

import difflib
import functools
import gzip
import json
import re
from pathlib import Path

from tests.support.config import conf_summary

COMMANDS = ("scontrol show config", "scontrol show nodes", "scontrol show partitions")
DEFAULT_SAMPLES = ("resources", "tree")
"""The files that the default test run checks."""
SKIPPED_SAMPLES = {
    "control-machine": "several controllers need certificates",
    "large": "several controllers need certificates",
    "two-controllers": "several controllers need certificates",
}
"""Files on which no controller is started here, with the reason."""

OutputByCommand = dict[str, str]


def recording_path(release: str) -> Path:
    """Return the path of a release's recorded output."""
    return conf_summary.DATA / f"texts-{release}.json.gz"


@functools.cache
def load_recorded(release: str) -> dict[str, OutputByCommand]:
    """Return the output recorded under slurmctld, by sample file."""
    return json.loads(gzip.decompress(recording_path(release).read_bytes()))


def normalize(text: str) -> list[str]:
    """Split output into lines, masking timestamps and other values that vary between runs."""
    for pattern, replacement in _VOLATILE_PATTERNS:
        text = re.sub(pattern, replacement, text)
    return [line.rstrip() for line in text.splitlines()]


_VOLATILE_PATTERNS = (
    (r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d", "TIME"),
    (r"(?m)^(HASH_VAL|SLURM_CONF|SLURM_VERSION) .*$", r"\1 = SET"),
    (r"(?m)^(Slurmctld\(\w+\) at \S+ is) \w+$", r"\1 UP"),
    (r"\+NOT_RESPONDING", ""),
)


def differences(release: str, name: str, outputs: OutputByCommand) -> list[str]:
    """Return the lines that differ between slurmctld (-) and FLURM (+), except for known differences."""
    diff = []
    for command in COMMANDS:
        expected, actual = normalize(load_recorded(release)[name][command]), normalize(outputs[command])
        diff += [row for row in difflib.ndiff(expected, actual) if row[0] in "+-"]
    known = [
        pattern
        for patterns in (*KNOWN_DIFFERENCES.values(), *(KNOWN_FILE_DIFFERENCES.get(name, {}).values()))
        for pattern in patterns
    ]
    return [row.rstrip() for row in diff if row[1:].strip() and not any(re.search(regex, row) for regex in known)]


_PRIORITY = (
    "FairShareDampeningFactor|Priority(DecayHalfLife|CalcPeriod|FavorSmall|Flags|MaxAge|UsageResetPeriod|Weight)"
)
KNOWN_DIFFERENCES = {
    "FLURM does not hash its files": (r"^- HASH_VAL",),
    "slurmctld 22.05 has other defaults than newer releases; FLURM has those of the newer ones": (
        r"^[-+] SelectType(Parameters)? ", r"^[-+] PriorityType ", rf"^\+ ({_PRIORITY})",
    ),
    "parameters of mpi/pmix are slurmd's and srun's": (r"^- (PMIx|MPI Plugins Configuration)",),
}  # fmt: skip
"""Differences allowed in any file: reason -> line patterns. docs/reference/slurm-conf.md lists the same ones."""
KNOWN_FILE_DIFFERENCES: dict[str, dict[str, tuple[str, ...]]] = {
    "cloud": {"every release is shown the flags of all": ("ReconfigFlags",)},
    "flags": {"jobs cannot ask for frequencies": ("CpuFreq",)},
    "hardware": {"the system's cores are always listed, in ranges": ("CoreSpecCount",)},
    "limits": {"FLURM calls a node down after two heartbeats": ("State=", "Reason=Not responding")},
    "memory-limits": {
        "slurmctld shows a limit that is none as a number": ("DefMemPerNode",),
    },
    "odd-style": {"24.11 raises it, silently": ("UnkillableStepTimeout",)},
    "resources": {"22.05 drops no_consume": ("Gres=",)},
    "states": {"nodes that have not registered are UNKNOWN whatever the file says": (".",)},
}  # fmt: skip
"""Differences allowed in specific files: file -> reason -> line patterns."""
