"""The response for `scontrol show licenses`."""

from flurm.core.records.cluster import Cluster
from flurm.core.select import licenses
from protocol.messages import LicenseInfo, LicenseInfoResponse


def licenses_response(cluster: Cluster, now_s: int) -> LicenseInfoResponse:
    """List every configured license with its usage, sorted by name."""
    in_use = licenses.used(cluster)
    reserved = licenses.requested(
        ",".join(resv.licenses or "" for resv in cluster.reservations.values() if resv.has_begun)
    )
    remote = {name: cluster.registry.resources[name] for name in licenses.remote_counts(cluster)}
    records = [
        LicenseInfo(
            name,
            total,
            in_use.count(name),
            reserved.count(name),
            int(name in remote),
            lic_array_last_consumed=remote[name].last_consumed if name in remote else 0,
            lic_array_last_update=remote[name].updated_s if name in remote else 0,
            lic_array_last_deficit=cluster.license_deficits.get(name, 0),
        )
        for name, total in sorted(licenses.parse(licenses.configured(cluster)).items())
    ]
    return LicenseInfoResponse(len(records), now_s, records)
