"""What writing or reading one document needs besides its records, and what can be wrong with a request."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import Any, NamedTuple

from protocol import messages as wire
from protocol.constants import DbdMessageType as Dbd
from protocol.dbd_constants import AssocCondFlag, QosCondFlag
from protocol.errno import Errno

__all__ = ["Failure", "Remark", "Scene"]

MOST_REMARKS = 100
_ONE_BY_ONE = 20


class Remark(NamedTuple):
    """An error or a warning of an answer; `source` is the place in the request that it is about."""

    description: str
    number: int = 0
    source: str = ""


class Failure(Exception):
    """A request that is not carried out."""

    def __init__(self, description: str, number: int = Errno.ESLURM_REST_INVALID_QUERY, source: str = "") -> None:
        super().__init__(description)
        self.remark = Remark(description, number, source)


class Scene:
    """`listed` gives the records that the keeper of accounts answers a question with; he is asked for names when the
    first is needed."""

    def __init__(self, version: int, listed: Callable[[int, Any], list[Any]]) -> None:
        self.version = version
        self.listed = listed
        self.errors: list[Remark] = []
        self.warnings: list[Remark] = []
        self._associations: dict[tuple[str, int], wire.DbAssocMembers | None] = {}

    def warn(self, description: str, source: str = "") -> None:
        """Tell of something that does not keep the request from being carried out."""
        if len(self.warnings) < MOST_REMARKS:
            self.warnings.append(Remark(description, source=source))

    def forget_names(self) -> None:
        """There may be new ones."""
        for name in ("tres", "qos"):
            vars(self).pop(name, None)

    @cached_property
    def tres(self) -> dict[int, wire.DbTresNoalloc]:
        """Trackable resources by id."""
        return {each.id: each for each in self.listed(Dbd.DBD_GET_TRES, wire.DbTresCond(with_deleted=1))}

    @cached_property
    def qos(self) -> dict[int, str]:
        """Names by id."""
        cond = wire.DbQosCond(with_deleted=1, flags=QosCondFlag.WITH_DELETED)
        return {each.id: each.name for each in self.listed(Dbd.DBD_GET_QOS, cond)}

    def association(self, cluster: str, number: int) -> wire.DbAssocMembers | None:
        """One that the user may see. The first few are asked for one by one, then all: a site has thousands."""
        if (cluster, number) not in self._associations and len(self._associations) <= _ONE_BY_ONE:
            self._associations[cluster, number] = None
            cond = wire.DbAssocCond(with_deleted=1, flags=AssocCondFlag.WITH_DELETED)
            if len(self._associations) <= _ONE_BY_ONE:
                cond.cluster_list, cond.id_list = [cluster], [str(number)]
            self._associations |= {(each.cluster, each.id): each for each in self.listed(Dbd.DBD_GET_ASSOCS, cond)}
        return self._associations.get((cluster, number))
