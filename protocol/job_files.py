"""FLURM extension for copying files to and from a job's directory on a node (`flurm cp`).

The request and its reply are REQUEST_FORWARD_DATA messages, as in `protocol.job_output`. Their data is that of
`flurm.util.file_copy.operations`. The address names the job and, if it has a code snapshot, its directory.
"""

from __future__ import annotations

import re

FILES_PREFIX = "/dev/null/flurm-files/"
TIMEOUT_S = 30.0
"""How long a node has for one request."""


def format_address(job_id: int, directory_name: str) -> str:
    """Return the address for a job's directory. Without `directory_name`, that is its working directory."""
    return f"{FILES_PREFIX}{job_id}/{directory_name}"


def parse_address(address: str | None) -> tuple[int, str] | None:
    """Return the arguments of `format_address`, or None for any other address."""
    match = re.fullmatch(FILES_PREFIX + "([0-9]{1,10})/(job-[0-9a-f_-]{1,40})?", address or "")
    return (int(match[1]), match[2] or "") if match else None
