"""Text syntax of job ids and heterogeneous components.

A federated job id may have ten digits, because its upper bits identify the cluster.
"""

from protocol.constants import NO_VAL

JOB_ID_PATTERN = (
    r"(?:[0-3]?[0-9]{1,9}|4[01][0-9]{8}|42[0-8][0-9]{7}|429[0-3][0-9]{6}|4294[0-8][0-9]{5}|42949[0-5][0-9]{4})"
)
"""Regular expression without capture groups for ids below 4,294,960,000.

This covers every assignable id and fits in 32 bits.
"""
HET_ENV_KEYWORDS = ("HET", "PACK")
"""The keyword in SLURM_HET_SIZE and SLURM_X_HET_GROUP_n, and its legacy form, which every release still sets."""


def format_het_suffix(component: int) -> str:
    """Return a step id's heterogeneous component suffix (the `+1` in `17.0+1`), or "" for NO_VAL."""
    return "" if component == NO_VAL else f"+{component}"
