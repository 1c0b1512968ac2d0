"""The requests of `flurm quota`."""

from typing import Annotated, Literal

import msgspec

from protocol.request import Request

MAX_AMOUNT = 1 << 40
MAX_NAME_LENGTH = 128
Scope = Literal["per-user", "user", "account"]


class QuotaRequest(msgspec.Struct, Request[list[str] | None], frozen=True):
    """A change of one quota. Only a dry run has a reply, which is a list of warnings."""

    scope: Scope
    name: Annotated[str, msgspec.Meta(max_length=MAX_NAME_LENGTH)]
    """The user or account. Empty for the per-user quota."""
    amounts: dict[Literal["gpus", "cpus", "mem"], Annotated[int, msgspec.Meta(ge=0, le=MAX_AMOUNT)] | None]
    """The new amounts, with memory in MiB. None removes a limit."""
    force: bool = False
    """Whether the change may leave queued jobs unable to ever start."""
    dry_run: bool = False


class QuotaStatus(msgspec.Struct):
    """One quota and its use. The amounts are by resource name, with memory in MiB."""

    scope: Scope
    name: str
    limits: dict[str, int]
    inherited: list[str] = []
    """The limits that a user has from the per-user quota."""
    used: dict[str, int | float] = {}
    preemptible: dict[str, int | float] = {}
    """The additional resources that preemptible jobs hold."""
    applies_to_caller: bool = True
