"""Declarative child and supervisor specifications, validated on construction.

A `Child` names its code with a string (`"actors.acceptor:AcceptorPool"`), so that every start runs the newest code. By
convention, an upper-case attribute (`"supervisors.core_sup:SPEC"`) is a `Supervisor`. `start` may also be a `GenServer`
subclass, a `Supervisor`, or a function that builds a `Supervisor` from the child's arguments.

A plain `pykka.ThreadingActor` subclass gets the child's arguments as keywords of its constructor. To pass positional
arguments, wrap the class in `functools.partial`.
"""

import importlib
from functools import partial
from typing import Any, Final

import msgspec

from flurm.otp.errors import SpecError

ONE_FOR_ONE: Final = "one_for_one"
ONE_FOR_ALL: Final = "one_for_all"
REST_FOR_ONE: Final = "rest_for_one"
SIMPLE_ONE_FOR_ONE: Final = "simple_one_for_one"
STRATEGIES: Final = (ONE_FOR_ONE, ONE_FOR_ALL, REST_FOR_ONE, SIMPLE_ONE_FOR_ONE)

PERMANENT: Final = "permanent"
TRANSIENT: Final = "transient"
TEMPORARY: Final = "temporary"
RESTARTS: Final = (PERMANENT, TRANSIENT, TEMPORARY)

WORKER: Final = "worker"
SUPERVISOR: Final = "supervisor"

BRUTAL: Final = "brutal_kill"
INFINITY: Final = "infinity"

NEVER: Final = "never"
ANY_SIGNIFICANT: Final = "any_significant"
ALL_SIGNIFICANT: Final = "all_significant"


class Child(msgspec.Struct, frozen=True):
    """The specification of how a supervisor starts, restarts and stops one child.

    `shutdown_ms` is the time between the exit signal and the kill: milliseconds, BRUTAL or INFINITY. It defaults to
    5,000 for a worker and INFINITY for a supervisor. If `type` is omitted, it is inferred from `start`.
    `description` says in a few plain words what a worker does, for `flurm tree`.
    """

    id: str
    start: Any
    args: dict[str, Any] = {}
    restart: str = PERMANENT
    shutdown_ms: int | str | None = None
    type: str | None = None
    significant: bool = False
    description: str = ""

    def __post_init__(self) -> None:
        """Raise SpecError if the options of this supervised child are invalid or contradict each other."""
        if self.restart not in RESTARTS:
            raise SpecError(
                f"supervised child {self.id}: restart is {self.restart!r}, expected one of {', '.join(RESTARTS)}"
            )
        if self.type not in (None, WORKER, SUPERVISOR):
            raise SpecError(f"supervised child {self.id}: type is {self.type!r}, expected {WORKER} or {SUPERVISOR}")
        valid = self.shutdown_ms in (None, BRUTAL, INFINITY)
        if not valid and not (isinstance(self.shutdown_ms, int) and self.shutdown_ms >= 0):
            raise SpecError(
                f"supervised child {self.id}: shutdown_ms is {self.shutdown_ms!r}, expected ms, BRUTAL or INFINITY"
            )
        if isinstance(self.start, str) and self.start.count(":") != 1:
            raise SpecError(f"supervised child {self.id}: start is {self.start!r}, expected 'module:Name'")
        if self.significant and self.restart == PERMANENT:
            raise SpecError(
                f"supervised child {self.id}: a permanent child cannot be significant: it is always restarted, so its"
                " exit cannot shut down its supervisor"
            )

    @property
    def kind(self) -> str:
        """The child's type, WORKER or SUPERVISOR, inferred from `start` unless `type` is set."""
        if self.type is not None:
            return self.type
        if isinstance(self.start, str):
            return SUPERVISOR if self.start.partition(":")[2].isupper() else WORKER
        start = self.start.func if isinstance(self.start, partial) else self.start
        return WORKER if isinstance(start, type) else SUPERVISOR

    @property
    def deadline_ms(self) -> int | str:
        """The effective shutdown timeout: `shutdown_ms`, or the default for the child's type."""
        if self.shutdown_ms is not None:
            return self.shutdown_ms
        return INFINITY if self.kind == SUPERVISOR else 5000


class Supervisor(msgspec.Struct, frozen=True):
    """The specification of a supervisor: its restart strategy and its children in start order.

    The supervisor shuts down if more than `intensity` restarts occur within `period_s`. `description` says in a
    few plain words what it supervises, for `flurm tree`.
    """

    strategy: str = ONE_FOR_ONE
    intensity: int = 10
    period_s: float = 60
    children: tuple[Child, ...] = ()
    auto_shutdown: str = NEVER
    description: str = ""

    def __post_init__(self) -> None:
        """Raise SpecError if the strategy, restart limit, auto_shutdown or list of children is invalid."""
        if self.strategy not in STRATEGIES:
            raise SpecError(
                f"the supervisor's restart strategy is {self.strategy!r}, expected one of {', '.join(STRATEGIES)}"
            )
        if self.intensity < 0 or self.period_s <= 0:
            raise SpecError(
                f"invalid restart intensity {self.intensity} in {self.period_s} s (the supervisor's limit on "
                "restarts): intensity must be >= 0 and "
                "period_s must be > 0"
            )
        if self.auto_shutdown not in (NEVER, ANY_SIGNIFICANT, ALL_SIGNIFICANT):
            raise SpecError(
                f"invalid auto_shutdown value {self.auto_shutdown!r}: this option sets when a supervisor exits with "
                f"its children, and must be {NEVER}, {ANY_SIGNIFICANT} or {ALL_SIGNIFICANT}"
            )
        invalid = [child for child in self.children if not isinstance(child, Child)]
        if invalid:
            raise SpecError(f"invalid child spec: {invalid[0]!r}; each child of a supervisor must be a Child object")
        ids = [child.id for child in self.children]
        duplicates = {id for id in ids if ids.count(id) > 1}
        if duplicates:
            raise SpecError(
                f"the children of a supervisor need unique IDs; duplicate child: {', '.join(sorted(duplicates))}"
            )
        if self.strategy == SIMPLE_ONE_FOR_ONE and len(ids) != 1:
            raise SpecError(
                f"a supervisor that starts identical children on demand with {SIMPLE_ONE_FOR_ONE} takes exactly one "
                f"child as its template, not {len(ids)}"
            )
        if self.strategy == SIMPLE_ONE_FOR_ONE and self.auto_shutdown != NEVER:
            raise SpecError(
                "bad combination of supervisor options: a supervisor that starts its children on demand "
                f"({SIMPLE_ONE_FOR_ONE}) cannot exit automatically when they do (auto_shutdown={self.auto_shutdown})"
            )
        if self.auto_shutdown == NEVER and any(child.significant for child in self.children):
            raise SpecError(
                "a significant child needs auto_shutdown enabled on its supervisor, because significant=True means "
                "that the child's exit can shut the supervisor down"
            )


def resolve_start(start: Any) -> Any:
    """Import and return the object that a `module:Name` string names. Return other values unchanged."""
    if not isinstance(start, str):
        return start
    module, _, attribute = start.partition(":")
    return getattr(importlib.import_module(module), attribute)
