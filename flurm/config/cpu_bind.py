"""The `CpuBind` setting of nodes and partitions: the default CPU binding of steps, as protocol flags."""

from protocol.constants import CpuBind

_BIND_FLAGS = {
    "verbose": CpuBind.VERBOSE, "threads": CpuBind.TO_THREADS, "cores": CpuBind.TO_CORES,
    "sockets": CpuBind.TO_SOCKETS, "ldoms": CpuBind.TO_LDOMS, "none": CpuBind.NONE, "off": CpuBind.OFF,
}  # fmt: skip
_AUTOBIND_FLAGS = {
    "autobind=threads": CpuBind.CPU_AUTO_BIND_TO_THREADS, "autobind=cores": CpuBind.CPU_AUTO_BIND_TO_CORES,
    "autobind=sockets": CpuBind.CPU_AUTO_BIND_TO_SOCKETS,
}  # fmt: skip
_SPELLINGS = _BIND_FLAGS | {name.removesuffix("s"): bit for name, bit in _BIND_FLAGS.items()} | {"v": CpuBind.VERBOSE}


def parse_cpu_bind(text: str | None) -> int:
    """Parse a CpuBind value such as `core` or `verbose,sockets` into flags.

    Return 0 if an option is unknown or more than one binding type is given.
    """
    bits = [int(_SPELLINGS.get(name, 0)) for name in (text or "").lower().split(",")]
    bind_types = [bit for bit in bits if bit != CpuBind.VERBOSE]
    return sum(set(bits)) if all(bits) and len(bind_types) <= 1 else 0


def has_conflicting_bindings(bits: int) -> bool:
    """Return whether the flags select more than one binding type. `off` overrides any conflict."""
    return not bits & CpuBind.OFF and (bits & sum(_BIND_FLAGS.values()) & ~int(CpuBind.VERBOSE)).bit_count() > 1


def with_default_binding(requested: int, default: int) -> int:
    """Return a step's CPU binding flags, adding `default` if `requested` selects no binding type."""
    return (
        requested
        if requested & ~int(CpuBind.VERBOSE)
        else requested | default & sum(_BIND_FLAGS.values()) & ~int(CpuBind.OFF)
    )


def format_cpu_bind_flags(bits: int) -> str:
    """Format CPU binding flags as scontrol does."""
    return ",".join(name for name, bit in (_BIND_FLAGS | _AUTOBIND_FLAGS).items() if bits & bit)
