"""What signs the credentials that srun and sbcast carry to nodes.

Under CredType=cred/none Slurm's slurmd wants no signature, and 22.05 refuses a real one. flurmd believes no unsigned
credential where users have to prove who they are, so what goes to one of those is signed all the same.
"""

from __future__ import annotations

from collections.abc import Iterable

from flurm.bridge.context import Context
from protocol.auth import NoneSigner
from protocol.credential import LaunchSigner

__all__ = ["NOBODY", "signer_for"]

NOBODY = NoneSigner(0, 0, "")
"""Signs what no node checks."""


def signer_for(names: Iterable[str], context: Context) -> LaunchSigner | None:
    """For a credential that goes to these nodes; None where there is no key for it."""
    if context.authority is None:
        return None
    if context.config.slurmd_wants_no_signature:
        nodes = map(context.cluster.nodes.get, names)
        if not any(node and node.facts and node.facts.is_flurm for node in nodes):
            return NOBODY
    return context.authority.launch_signer
