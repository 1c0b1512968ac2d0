"""Finds controllers through the DNS SRV record `_slurmctld._tcp` in the resolver's search domains, as Slurm does."""

import re
import socket
import time
from pathlib import Path

RESOLV_CONF = "/etc/resolv.conf"
SERVICE = "_slurmctld._tcp"
TIMEOUT_S = 2.0
MAX_CONTROLLERS = 16


def find_controllers(timeout_s: float = TIMEOUT_S) -> list[tuple[str, int]]:
    """Return the (host, port) of each record by priority, or nothing if there is no record or no answer in time."""
    if not _has_search_domain():
        return []
    import dns.exception  # The library is slow to import, and most processes never get here.
    import dns.resolver

    deadline_s = time.monotonic() + timeout_s
    try:
        resolver = dns.resolver.Resolver(RESOLV_CONF)
    except dns.exception.DNSException, OSError, ValueError:
        return []
    resolver.timeout = timeout_s / max(len(resolver.nameservers), 1)
    # The library's own search would ask the root zone first, and would stop at a domain with a wildcard record.
    for domain in resolver.search or [resolver.domain]:
        try:
            answer = resolver.resolve(f"{SERVICE}.{domain}", "SRV", lifetime=deadline_s - time.monotonic())
        except dns.exception.DNSException:
            continue
        records = sorted(answer, key=lambda record: (record.priority, -record.weight))
        addresses = [(record.target.to_text().rstrip("."), record.port) for record in records]
        return [(host, port) for host, port in addresses if host][:MAX_CONTROLLERS]  # The target "." means none.
    return []


def _has_search_domain() -> bool:
    """Return whether this host belongs to a DNS domain, without which it cannot have a record."""
    try:
        text = Path(RESOLV_CONF).read_bytes()
    except OSError:
        return False
    return "." in socket.gethostname() or re.search(rb"^(search|domain)[ \t].*\w", text, re.M) is not None
