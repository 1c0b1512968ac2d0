"""What a job or a step asks for of generic resources, read from the texts that clients send.

Each text lists `gres/NAME[:TYPE][:COUNT]`; older clients write `gres:` and newer ones `=COUNT`. What the texts say of
one name and type together is an `Ask`.
"""

from functools import lru_cache
from operator import attrgetter
from typing import Any, NamedTuple

from flurm.core.records.enums import Refusal
from flurm.core.records.gres import GPU, PARTS, Device, Grant, count_in

TEXTS = ("tres_per_job", "tres_per_node", "tres_per_socket", "tres_per_task", "cpus_per_tres", "mem_per_tres")
"""Fields of jobs and steps, in the order of an Ask's numbers."""
_TEXTS = attrgetter(*TEXTS)


class BadGres(ValueError):
    """A request that nobody can have."""

    def __init__(self, refusal: Refusal = Refusal.INVALID_GRES) -> None:
        super().__init__(refusal)
        self.refusal = refusal


class Ask(NamedTuple):
    """So many in all, on each node, socket and for each task, with so many CPUs and MiB for each; 0: not said."""

    name: str
    type: str = ""
    in_all: int = 0
    per_node: int = 0
    per_socket: int = 0
    per_task: int = 0
    cpus_each: int = 0
    memory_each_mib: int = 0

    @property
    def is_dealt(self) -> bool:
        """Whether it is left to the controller how many each node gives."""
        return not (self.per_node or self.per_socket or self.per_task)

    def matches(self, device: Device | Grant) -> bool:
        """Whether that is what is asked for."""
        return device.name == self.name and self.type in ("", device.type)

    def on_a_node(self, tasks: int, sockets: int = 1) -> int:
        """The least that a node with so many tasks gives."""
        return max(self.per_node, self.per_socket * max(1, sockets), self.per_task * tasks, 1)

    def total(self, nodes: int, tasks: int, sockets: int = 1) -> int:
        """The least that all nodes give together."""
        return max(self.in_all, self.per_task * tasks, self.on_a_node(0, sockets) * nodes)


def asks_of(spec: Any) -> tuple[Ask, ...]:
    """Of a JobSpec, a StepSpec or a Wanted. Raises BadGres."""
    texts = _TEXTS(spec)
    asks = _read(texts) if any(texts) else ()
    if spec.ntasks_per_tres and spec.num_tasks and not any(each.name == GPU for each in asks):
        return _read((f"{texts[0] or ''},gres/gpu:{-(-spec.num_tasks // spec.ntasks_per_tres)}", *texts[1:]))
    return asks


def valid_asks_of(spec: Any) -> tuple[Ask, ...]:
    """The same; none where they make no sense, as the first release let pass."""
    try:
        return asks_of(spec)
    except BadGres:
        return ()


def counts_in(text: str | None) -> dict[tuple[str, str], int]:
    """By name and type; what is no generic resource is passed over, as the nothing after `--gres=gpu:1,` is.
    Raises BadGres."""
    found = {}
    for item in (text or "").split(","):
        if item.startswith(("gres:", "gres/")) and item[5:].lower() not in ("", "none"):
            name, *rest = item[5:].replace("=", ":").split(":")
            count = count_in(rest[-1], name) if rest else None
            kind = rest if count is None else rest[:-1]
            if not name or len(kind) > 1:
                raise BadGres
            found[name, "".join(kind)] = 1 if count is None else count
    return found


def with_count(text: str, ask: Ask, count: int) -> str:
    """A text that has the ask, with another amount of it."""
    key, named = (ask.name, ask.type), ":".join(filter(None, (ask.name, ask.type, str(count))))
    return ",".join(item[:5] + named if key in counts_in(item) else item for item in text.split(","))


@lru_cache(1024)
def _read(texts: tuple[str | None, ...]) -> tuple[Ask, ...]:
    *amounts, cpus, memory = map(counts_in, texts)
    keys = list({key: None for counts in amounts for key, count in counts.items() if count})
    if any(kind and (name, "") in keys for name, kind in keys):
        raise BadGres(Refusal.INVALID_GRES_TYPE)
    asks = tuple(
        Ask(*key, *(each.get(key, 0) for each in amounts), *(each.get((key[0], ""), 0) for each in (cpus, memory)))
        for key in keys
    )
    if len({each.name for each in asks} & {GPU, *PARTS}) > 1 or not all(map(_adds_up, asks)):
        raise BadGres
    return asks


def _adds_up(ask: Ask) -> bool:
    parts = ask.per_node, ask.per_socket, ask.per_task
    return not any(ask.in_all % each for each in parts if each) and (not ask.per_node or ask.per_node == max(parts))
