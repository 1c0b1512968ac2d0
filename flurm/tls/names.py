"""The identity URI in a certificate's alternative names: `flurm://CLUSTER/controller/NAME`.

Other hosts have `node` or `login` in place of `controller`, and a CA certificate has `flurm://CLUSTER`.
Names are percent-encoded.
"""

from urllib.parse import quote, unquote

SCHEME = "flurm://"


def controller_uri(cluster: str, name: str) -> str:
    """Return the identity URI of controller `name` in `cluster`."""
    return host_uri(cluster, "controller", name)


def host_uri(cluster: str, role: str, name: str) -> str:
    """Return the identity URI of the host with this role and name in `cluster`."""
    return f"{cluster_uri(cluster)}/{role}/{quote(name, safe='')}"


def cluster_uri(cluster: str) -> str:
    """Return the identity URI of a cluster's CA."""
    return SCHEME + quote(cluster, safe="")


def parse_uri(uri: str) -> tuple[str, str, str] | None:
    """Split a certificate's `flurm://CLUSTER/KIND/NAME` identity into (cluster, kind, name).

    A CA has no kind or name. Return None for any other URI.
    """
    if not uri.startswith(SCHEME):
        return None
    match uri.removeprefix(SCHEME).split("/"):
        case [cluster]:
            return unquote(cluster), "", ""
        case [cluster, kind, name]:
            return unquote(cluster), kind, unquote(name)
    return None


def is_same_cluster(certified: str, configured: str) -> bool:
    """Compare cluster names case-insensitively, because ClusterName is lowercased when slurm.conf is read."""
    return certified.lower() == configured.lower()
