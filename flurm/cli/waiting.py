"""What a controller that serves no clients yet waits for, in words for whoever looks after it."""

from __future__ import annotations

import time
from typing import Any

from flurm.config import Config

SOON_DAYS, DAY_S = 30, 86400
_RENEW = "`flurm cert renew --ca DIR`, which needs no restart; look at those of the other controllers too"


def what_for(status: dict[str, Any], config: Config) -> str:
    """What `status` (of `/api/status`) says it waits for, and what to do about it; empty where it waits for nothing."""
    match status.get("waits_for"):
        case "to be added" | "a majority" if _days_left(status) < 0:
            return f"for a certificate, as its own has expired: {_RENEW}"
        case "to be added":
            return f"to be added: have a controller of the cluster run\n{_addition(config)}{_distrust(status)}"
        case "a majority":
            members: dict[str, str] = status.get("members") or config.members()
            trusted = members.keys() - status.get("distrust", {}).keys()
            if 2 * len(trusted) <= len(members):
                return f"for certificates that go together with those of the others.{_distrust(status)}"
            others = ", ".join(sorted(trusted - {config.member_name})) or "the others"
            return (
                f"for a majority of the controllers: start {others}, too, unless their disks are lost "
                f"(see Lost storage in docs/operations.md). {_where_they_run(members, config)}\n{_addition(config)}"
                f"{_distrust(status)}"
            )
    return ""


def of_certificate(status: dict[str, Any]) -> str:
    """What to know of the controller's certificate before it has to wait for one; empty where that is far off."""
    if (days := _days_left(status)) >= SOON_DAYS or (days < 0 and status.get("waits_for")):
        return ""
    ends = (
        "has expired, and no connection to the others can be made anew" if days < 0 else f"expires in {int(days)} days"
    )
    return f"{ends}: {_RENEW}"


def _distrust(status: dict[str, Any]) -> str:
    """Further lines about the others that run, and with which a certificate was not accepted."""
    reasons = "".join(f"\n    {name}: {why}" for name, why in sorted(status.get("distrust", {}).items()))
    return reasons and f"\nWith these a certificate is not accepted (see Certificates in docs/operations.md):{reasons}"


def _days_left(status: dict[str, Any]) -> float:
    until_s: float = status.get("certificate_until_s") or float("inf")
    return (until_s - time.time()) / DAY_S


def _where_they_run(members: dict[str, str], config: Config) -> str:
    """What to do where the others are up; `members` are where the cluster looks for each."""
    name = config.member_name
    if members.get(name) in (None, config.members()[name]):
        return "Where they run as a cluster that it does not belong to yet, have one of them run"
    return (
        f"The cluster's log has it at {members[name]}, and a file moves no member: start it there again, or, where "
        f"the others have a leader, have one of them run\n    flurm cluster remove {name}    # unless that is done"
    )


def _addition(config: Config) -> str:
    return f"    flurm cluster add {config.member_name} {config.members()[config.member_name]}"
