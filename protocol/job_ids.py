"""The id of a job as people write it. In a federation it may have ten digits, as its upper bits name a cluster."""

from protocol.constants import NO_VAL

__all__ = ["JOB_ID", "PART_WORDS", "part_text"]

JOB_ID = r"(?:[0-3]?[0-9]{1,9}|4[01][0-9]{8}|42[0-8][0-9]{7}|429[0-3][0-9]{6}|4294[0-8][0-9]{5}|42949[0-5][0-9]{4})"
"""A pattern without groups for those below 4,294,960,000: all that can be given, and none too large for the wire."""
PART_WORDS = ("HET", "PACK")
"""In SLURM_HET_SIZE and SLURM_X_HET_GROUP_n, and in their older names, which every release still sets."""


def part_text(part: int) -> str:
    """What stands behind a step's number: the `+1` of `17.0+1`, and nothing for a whole step."""
    return "" if part == NO_VAL else f"+{part}"
