"""Wildcard, loopback and advertised network addresses of the daemons."""

from ipaddress import ip_address
from pathlib import Path

from flurm.config.records import Config

_IPV6_INTERFACES = Path("/proc/net/if_inet6")


def uses_ipv6(config: Config) -> bool:
    """Return whether CommunicationParameters has EnableIPv6, or a controller or node has an IPv6 address."""
    controllers = (*config.all_controllers, *config.slurmd.controllers)
    hosts = (*(entry.host for entry in controllers), *(entry.address for entry in config.nodes))
    return config.enable_ipv6 or any(":" in entry for entry in hosts if entry != "::")


def wildcard_address(config: Config) -> str:
    """Return the address for listening on all interfaces, with IPv6 if both cluster and host use it."""
    return "::" if uses_ipv6(config) and _IPV6_INTERFACES.exists() else "0.0.0.0"  # noqa: S104 Slurm's default


def routable_client_host(host: str, config: Config) -> str:
    """Return a client's address in a form that identifies the same host on every controller.

    If the controllers run on several hosts, a loopback address is replaced by this controller's host in `controllers`,
    which may be a host name.
    """
    controllers = config.controllers
    if (
        len(controllers) < 2
        or not is_loopback(host.removeprefix("::ffff:"))
        or (local := config.local_controller) is None
    ):
        return host
    is_shared = (
        local.host == "localhost"
        or is_loopback(local.host)
        or all(controller.host == local.host for controller in controllers)
    )
    return host if is_shared else local.host


def advertised_host(host: str, config: Config) -> str:
    """Return the controller address to give to other hosts, replacing a wildcard with the controller's name."""
    return config.controller_name if host in ("", "0.0.0.0", "::") else host  # noqa: S104


def is_loopback(host: str) -> bool:
    """Return whether `host` is a loopback IP address. Host names always give False."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False


def flurmd_port(config: Config, name: str) -> int:
    """Return the port of a node's daemon: the node's own setting, unless [flurm.slurmd] overrides it."""
    port, node = config.slurmd.slurmd_port, config.node(name)
    return node.port if node is not None and port == config.slurmd_port else port
