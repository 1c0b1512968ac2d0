"""The context for reading a REST request and writing its response, and the errors that it can report."""

from collections.abc import Callable
from functools import cached_property
from typing import Any, NamedTuple

from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag, QosCondFlag
from protocol.errno import Errno

MAX_WARNINGS = 100
_MAX_SINGLE_LOOKUPS = 20


class Diagnostic(NamedTuple):
    """An error or warning in a REST response.

    `number` is the Slurm error number. `source` is the part of the request that it concerns.
    """

    description: str
    number: int = 0
    source: str = ""


class ApiError(Exception):
    """A rejected REST request. `diagnostic` is the error to report in the response."""

    def __init__(self, description: str, number: int = Errno.ESLURM_REST_INVALID_QUERY, source: str = "") -> None:
        """Describe a REST error by its message, Slurm error `number` and the request part at fault."""
        super().__init__(description)
        self.diagnostic = Diagnostic(description, number, source)


class RequestContext:
    """The API version, errors, warnings and cached accounting lookups of one request.

    `fetch_records` queries the accounting service. Names are fetched when they are first needed.
    """

    def __init__(self, version: int, fetch_records: Callable[[int, Any], list[Any]]) -> None:
        """Start a REST request in an API version (42 means v0.0.42), with no errors or warnings.

        `fetch_records(message type, filter)` queries the accounting service for TRES, QOS and associations when they
        are needed.
        """
        self.version = version
        self.fetch_records = fetch_records
        self.errors: list[Diagnostic] = []
        self.warnings: list[Diagnostic] = []
        self._associations: dict[tuple[str, int], wire.DbAssocMembers | None] = {}

    def warn(self, description: str, source: str = "") -> None:
        """Add a warning to the response without failing the request, up to `MAX_WARNINGS`."""
        if len(self.warnings) < MAX_WARNINGS:
            self.warnings.append(Diagnostic(description, source=source))

    def clear_name_cache(self) -> None:
        """Drop the cached TRES and QOS so that newly added ones are found."""
        for name in ("tres", "qos"):
            vars(self).pop(name, None)

    @cached_property
    def tres(self) -> dict[int, wire.DbTresNoalloc]:
        """The TRES records by ID, including deleted ones."""
        return {record.id: record for record in self.fetch_records(Dbd.DBD_GET_TRES, wire.DbTresCond(with_deleted=1))}

    @cached_property
    def qos(self) -> dict[int, str]:
        """The QOS names by ID, including deleted ones."""
        cond = wire.DbQosCond(with_deleted=1, flags=QosCondFlag.WITH_DELETED)
        return {record.id: record.name for record in self.fetch_records(Dbd.DBD_GET_QOS, cond)}

    def association(self, cluster: str, assoc_id: int) -> wire.DbAssocMembers | None:
        """Return an association by ID, or None if the user cannot see it.

        A site may have thousands, so the first few are fetched individually, and only then all at once.
        """
        if (cluster, assoc_id) not in self._associations and len(self._associations) <= _MAX_SINGLE_LOOKUPS:
            self._associations[cluster, assoc_id] = None
            cond = wire.DbAssocCond(with_deleted=1, flags=AssocCondFlag.WITH_DELETED)
            if len(self._associations) <= _MAX_SINGLE_LOOKUPS:
                cond.cluster_list, cond.id_list = [cluster], [str(assoc_id)]
            self._associations |= {
                (record.cluster, record.id): record for record in self.fetch_records(Dbd.DBD_GET_ASSOCS, cond)
            }
        return self._associations.get((cluster, assoc_id))
