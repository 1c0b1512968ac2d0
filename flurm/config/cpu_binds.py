"""`CpuBind` of a node or a partition: what tasks are bound to whose step has no wish. Kept as the bits that travel."""

from protocol.constants import CpuBind

__all__ = ["binding_in_words", "bits_of_binding", "names_two_ways", "with_usual_binding"]

_WORDS = {
    "verbose": CpuBind.VERBOSE, "threads": CpuBind.TO_THREADS, "cores": CpuBind.TO_CORES,
    "sockets": CpuBind.TO_SOCKETS, "ldoms": CpuBind.TO_LDOMS, "none": CpuBind.NONE, "off": CpuBind.OFF,
}  # fmt: skip
_AS_LAST_RESORT = {
    "autobind=threads": CpuBind.CPU_AUTO_BIND_TO_THREADS, "autobind=cores": CpuBind.CPU_AUTO_BIND_TO_CORES,
    "autobind=sockets": CpuBind.CPU_AUTO_BIND_TO_SOCKETS,
}  # fmt: skip
_SPELLINGS = _WORDS | {word.removesuffix("s"): bit for word, bit in _WORDS.items()} | {"v": CpuBind.VERBOSE}


def bits_of_binding(text: str | None) -> int:
    """Of `core`, `verbose,sockets` ...; 0 where a word is unknown, or they name two ways."""
    bits = [int(_SPELLINGS.get(word, 0)) for word in (text or "").lower().split(",")]
    ways = [bit for bit in bits if bit != CpuBind.VERBOSE]
    return sum(set(bits)) if all(bits) and len(ways) <= 1 else 0


def names_two_ways(bits: int) -> bool:
    """Whether they contradict each other; `off` takes any other back."""
    return not bits & CpuBind.OFF and (bits & sum(_WORDS.values()) & ~int(CpuBind.VERBOSE)).bit_count() > 1


def with_usual_binding(wish: int, usual: int) -> int:
    """What a step's tasks are bound by: a wish that names no way has the usual one."""
    return wish if wish & ~int(CpuBind.VERBOSE) else wish | usual & sum(_WORDS.values()) & ~int(CpuBind.OFF)


def binding_in_words(bits: int) -> str:
    """As scontrol shows it."""
    return ",".join(word for word, bit in (_WORDS | _AS_LAST_RESORT).items() if bits & bit)
