"""Messages that explain to an administrator why a controller is not serving clients yet."""

import time
from typing import Any

from flurm.config import Config
from flurm.core.versions import OLD_PEERS_ADVICE

EXPIRY_WARNING_DAYS, DAY_S = 30, 86400
_RENEW_ADVICE = (
    "run `flurm cert renew --ca DIR` (no restart is needed), and check the other controllers' certificates too"
)
AUTOMATIC_RENEWAL_ADVICE = (
    "a running controller renews it by itself; if this persists, look for the reason in the controller's log"
)


def describe_wait(status: dict[str, Any], config: Config) -> str:
    """Explain what the controller is waiting for and how to proceed, or return "" if it is not waiting.

    `status` is the response of `/api/status`.
    """
    match status.get("waits_for"):
        case "to be added" | "a majority" if _certificate_days_left(status) < 0:
            advice = AUTOMATIC_RENEWAL_ADVICE if config.host_role else _RENEW_ADVICE
            return f"for a new TLS certificate, because its certificate has expired: {advice}"
        case "an upgrade":
            return f"for an upgrade: {OLD_PEERS_ADVICE}"
        case "to be added":
            return (
                f"to be added to the cluster: on an existing controller, "
                f"run\n{_format_add_command(config)}{_format_tls_failures(status)}"
            )
        case "a majority" if "accept-loss" in status.get("not_voting", "") and not status.get("distrust"):
            return f"for the other controllers, and does not vote: {status['not_voting']}"
        case "a majority":
            members: dict[str, str] = status.get("members") or config.members()
            trusted = members.keys() - status.get("distrust", {}).keys()
            if 2 * len(trusted) <= len(members):
                return (
                    f"for TLS certificates that it and the other controllers both trust.{_format_tls_failures(status)}"
                )
            others = ", ".join(sorted(trusted - {config.member_name})) or "the others"
            return (
                f"for a majority of the controllers: start {others}, too, unless they have lost their state (see "
                "docs/administration/storage.md). "
                f"{_advice_if_peers_running(members, config)}\n"
                f"{_format_add_command(config)}{_format_tls_failures(status)}"
            )
    return ""


def certificate_warning(status: dict[str, Any], renews_itself: bool = False) -> str:
    """Return a warning if the controller's TLS certificate has expired or expires soon, or else "".

    `status` is the response of `/api/status`. There is no warning if the controller is waiting for its peers with an
    expired certificate, because `describe_wait` reports that.
    """
    if (days := _certificate_days_left(status)) >= EXPIRY_WARNING_DAYS or (days < 0 and status.get("waits_for")):
        return ""
    expiry = "has expired, so new connections to other controllers fail" if days < 0 else f"expires in {int(days)} days"
    return f"{expiry}: {AUTOMATIC_RENEWAL_ADVICE if renews_itself else _RENEW_ADVICE}"


def _format_tls_failures(status: dict[str, Any]) -> str:
    """List the running controllers with which certificate verification failed, or return ""."""
    reasons = "".join(f"\n    {name}: {reason}" for name, reason in sorted(status.get("distrust", {}).items()))
    return reasons and (
        f"\nTLS certificate verification failed with these controllers (see docs/administration/security.md):{reasons}"
    )


def _certificate_days_left(status: dict[str, Any]) -> float:
    """Return the days until the controller's TLS certificate expires, or infinity if unknown.

    `status` is the response of `/api/status`. The result is negative after expiry.
    """
    until_s: float = status.get("certificate_until_s") or float("inf")
    return (until_s - time.time()) / DAY_S


def _advice_if_peers_running(members: dict[str, str], config: Config) -> str:
    """Return advice for a controller that has no quorum although the others are running.

    The text introduces a `flurm cluster add` line. `members` maps each controller to the address that the cluster has
    recorded for it.
    """
    name = config.member_name
    if members.get(name) in (None, config.members()[name]):
        return (
            "If they were restored from a backup, reset this controller before you add it (see "
            "docs/administration/backup-and-restore.md). If they already form a cluster without this controller, run "
            "this on one of them:"
        )
    return (
        f"The cluster knows this controller at {members[name]}, and editing the configuration does not change that "
        "address. Start it at that address again or, if the others have a leader, run this on one of them:\n    flurm "
        f"cluster remove {name}    # unless already removed"
    )


def _format_add_command(config: Config) -> str:
    """Return the indented `flurm cluster add` line that adds this controller to a cluster."""
    return f"    flurm cluster add {config.member_name} {config.members()[config.member_name]}"
