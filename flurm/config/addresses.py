"""What a daemon listens on that serves all addresses of its host, and which of them are of the loopback."""

from __future__ import annotations

from ipaddress import ip_address
from pathlib import Path

from flurm.config.records import Config

__all__ = ["every_address", "is_loopback", "known_to_all", "named_to_others", "uses_ipv6"]

_IPV6_INTERFACES = Path("/proc/net/if_inet6")


def uses_ipv6(config: Config) -> bool:
    """Whether CommunicationParameters=EnableIPv6 says so, or a controller or a node has such an address."""
    controllers = (*config.all_controllers, *config.slurmd.controllers)
    hosts = (*(each.host for each in controllers), *(each.address for each in config.nodes))
    return config.enable_ipv6 or any(":" in each for each in hosts if each != "::")


def every_address(config: Config) -> str:
    """Every address of this host: those of IPv6 too where the cluster uses that, and the host has any."""
    return "::" if uses_ipv6(config) and _IPV6_INTERFACES.exists() else "0.0.0.0"  # noqa: S104 Slurm's default


def known_to_all(host: str, config: Config) -> str:
    """A client's host, so that it is the same one to every controller: where they are on several hosts, the loopback
    becomes this controller's entry in `controllers`, which may be a name."""
    every = config.controllers
    if len(every) < 2 or not is_loopback(host.removeprefix("::ffff:")) or (own := config.own_address) is None:
        return host
    is_shared = own.host == "localhost" or is_loopback(own.host) or all(each.host == own.host for each in every)
    return host if is_shared else own.host


def named_to_others(host: str, config: Config) -> str:
    """A controller's host as other hosts are told it: one that listens at every address goes by its name."""
    return config.controller_name if host in ("", "0.0.0.0", "::") else host  # noqa: S104


def is_loopback(host: str) -> bool:
    """Whether this is an address that only this host reaches; a name is none."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False
