"""FLURM's request for the records of a job that the controller has purged, but keeps for `job_retention`.

It is a REQUEST_FORWARD_DATA, which slurmctld and earlier releases reject. The reply is a RESPONSE_JOB_INFO.
"""

import re

RETAINED_PREFIX = "/dev/null/flurm-retained/"


def format_address(job_id: int) -> str:
    """Return the address that asks for a job, or for all records of an array or heterogeneous job."""
    return f"{RETAINED_PREFIX}{job_id}"


def parse_address(address: str | None) -> int | None:
    """Return the job ID in an address, or None if it is malformed."""
    match = re.fullmatch(RETAINED_PREFIX + "([0-9]{1,10})", address or "")
    return int(match[1]) if match else None
