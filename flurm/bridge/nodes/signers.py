"""Selection of the signer for the credentials that srun and sbcast present to nodes.

With CredType=cred/none, slurmd expects no signature, and 22.05 rejects a real one. flurmd rejects unsigned credentials
whenever authentication is enabled, so credentials for flurmd nodes are still signed.
"""

from collections.abc import Iterable

from flurm.bridge.context import Context
from protocol.auth import NoneSigner
from protocol.credential import LaunchSigner

NULL_SIGNER = NoneSigner(0, 0, "")
"""The signer for credentials that no node verifies."""


def signer_for(names: Iterable[str], context: Context) -> LaunchSigner | None:
    """Return the signer for a credential sent to these nodes, or None if there is no key."""
    if context.authority is None:
        return None
    if context.config.slurmd_uses_cred_none:
        nodes = map(context.cluster.nodes.get, names)
        if not any(node and node.facts and node.facts.is_flurm for node in nodes):
            return NULL_SIGNER
    return context.authority.launch_signer
