"""What a controller that serves no clients yet waits for, in words for whoever looks after it."""

from __future__ import annotations

import time
from typing import Any

from flurm.config import Config

SOON_DAYS, DAY_S = 30, 86400
_RENEW = "run `flurm cert renew --ca DIR` (no restart is needed), and check the other controllers' certificates too"


def what_for(status: dict[str, Any], config: Config) -> str:
    """What `status` (of `/api/status`) says it waits for, and what to do about it; empty where it waits for nothing."""
    match status.get("waits_for"):
        case "to be added" | "a majority" if _days_left(status) < 0:
            return f"for a new TLS certificate, because its certificate has expired: {_RENEW}"
        case "to be added":
            return f"to be added to the cluster: on an existing controller, run\n{_addition(config)}{_distrust(status)}"
        case "a majority":
            members: dict[str, str] = status.get("members") or config.members()
            trusted = members.keys() - status.get("distrust", {}).keys()
            if 2 * len(trusted) <= len(members):
                return f"for TLS certificates that it and the other controllers both trust.{_distrust(status)}"
            others = ", ".join(sorted(trusted - {config.member_name})) or "the others"
            return (
                f"for a majority of the controllers: start {others}, too, unless they have lost their state (see "
                "docs/administration/high-availability.md). "
                f"{_where_they_run(members, config)}\n{_addition(config)}{_distrust(status)}"
            )
    return ""


def of_certificate(status: dict[str, Any]) -> str:
    """What to know of the controller's certificate before it has to wait for one; empty where that is far off."""
    if (days := _days_left(status)) >= SOON_DAYS or (days < 0 and status.get("waits_for")):
        return ""
    ends = "has expired, so new connections to other controllers fail" if days < 0 else f"expires in {int(days)} days"
    return f"{ends}: {_RENEW}"


def _distrust(status: dict[str, Any]) -> str:
    """Further lines about the others that run, and with which a certificate was not accepted."""
    reasons = "".join(f"\n    {name}: {why}" for name, why in sorted(status.get("distrust", {}).items()))
    return (
        reasons
        and f"\nTLS certificate verification failed with these controllers (see docs/administration/tls.md):{reasons}"
    )


def _days_left(status: dict[str, Any]) -> float:
    until_s: float = status.get("certificate_until_s") or float("inf")
    return (until_s - time.time()) / DAY_S


def _where_they_run(members: dict[str, str], config: Config) -> str:
    """What to do where the others are up; `members` are where the cluster looks for each."""
    name = config.member_name
    if members.get(name) in (None, config.members()[name]):
        return "If they already form a cluster without this controller, run this on one of them:"
    return (
        f"The cluster knows this controller at {members[name]}, and editing the configuration does not change that "
        "address. Start it at that address again or, if the others have a leader, run this on one of them:\n    flurm "
        f"cluster remove {name}    # unless already removed"
    )


def _addition(config: Config) -> str:
    return f"    flurm cluster add {config.member_name} {config.members()[config.member_name]}"
