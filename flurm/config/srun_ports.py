"""SrunPortRange, the ports on which srun, salloc and sattach accept connections from nodes and controllers."""

import re


def parse_srun_ports(text: str | None) -> range:
    """Return the ports of `60001-63000` or `[60001-63000]`. The result is empty if the text is unset or invalid."""
    match = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", (text or "").strip("[]").replace(" ", ""))
    first, last = (int(match[1]), int(match[2] or match[1])) if match else (1, 0)
    return range(first, last + 1) if last < 65536 else range(0)
