"""Limits on TRES that the registry does not know.

slurmrestd sends id 0 for a TRES name that it cannot resolve, and Slurm's clients crash when they print such a limit as
JSON. Requests that set one are refused. Limits that are already stored, or were imported, are left out of replies.
"""

from flurm.bridge.accounting import limits
from flurm.core.records.registry import Limits, Registry
from flurm.net.persistent import PersistentRpcError
from protocol.errno import Errno
from protocol.messages import DbAssocMembers, DbQos


def reject(request: DbAssocMembers | DbQos, registry: Registry) -> None:
    """Raise `PersistentRpcError` if the request sets a limit on an unknown TRES. Removing such a limit is allowed."""
    for name, value in limits.apply_record({}, request).items():
        if isinstance(value, dict) and (unknown := value.keys() - _known_ids(registry)):
            reason = f"{name} names an unknown TRES (id {min(unknown)}); add the TRES to AccountingStorageTRES first"
            raise PersistentRpcError(Errno.ESLURM_INVALID_TRES, reason)


def omit(stored: Limits, registry: Registry) -> Limits:
    """Return association or QOS limits without the amounts of TRES that accounting does not know."""
    filtered = dict(stored)
    for name, value in stored.items():
        if isinstance(value, dict):
            filtered[name] = {tres_id: value[tres_id] for tres_id in value.keys() & _known_ids(registry)}
    return filtered


def _known_ids(registry: Registry) -> set[int]:
    """Return the IDs of all TRES that accounting knows."""
    return {row.id for row in registry.tres.values()}
