"""Licenses as clients see them: `scontrol show licenses`."""

from __future__ import annotations

from flurm.core.places import licenses
from flurm.core.records.cluster import Cluster
from protocol.messages import LicenseInfo, LicenseInfoResponse

__all__ = ["response"]


def response(cluster: Cluster, now_s: int) -> LicenseInfoResponse:
    """Every license that is configured, and what jobs hold of it, in the order of their names."""
    held = licenses.used(cluster)
    reserved = licenses.wanted(
        ",".join(each.licenses or "" for each in cluster.reservations.values() if each.has_begun)
    )
    remote = {name: cluster.registry.resources[name] for name in licenses.remote(cluster)}
    shown = [
        LicenseInfo(
            name,
            total,
            held.count(name),
            reserved.count(name),
            int(name in remote),
            lic_array_last_consumed=remote[name].last_consumed if name in remote else 0,
            lic_array_last_update=remote[name].updated_s if name in remote else 0,
            lic_array_last_deficit=cluster.license_deficits.get(name, 0),
        )
        for name, total in sorted(licenses.parse(licenses.configured(cluster)).items())
    ]
    return LicenseInfoResponse(len(shown), now_s, shown)
