"""How a job's tasks are spread over nodes, sockets and cores, and which memory and speed of a processor they get."""

from __future__ import annotations

import re
from itertools import dropwhile
from typing import NamedTuple

from flurm.client.errors import CommandError
from flurm.client.job_fields.reading import NotACount, count, if_any
from flurm.client.job_fields.row import Column, JobField, Options, line
from flurm.client.job_fields.told import tell
from flurm.client.options import takes
from flurm.client.shortened import find
from protocol.constants import NO_VAL, MemBind, ProfileFlag, TaskDistribution
from protocol.hostlist import expand, fold
from protocol.messages import JobDescription, JobInfo, StepInfo

__all__ = [
    "FIELDS",
    "HINTS",
    "MEM_BINDS",
    "NO_PACK",
    "OF_A_SHAPE",
    "Shape",
    "binding_of",
    "is_arbitrary",
    "shape_of",
    "speed_text",
    "speeds_asked",
]

_NODES = {"block": int(TaskDistribution.BLOCK), "cyclic": int(TaskDistribution.CYCLIC)}
_SOCKETS = {"cyclic": 0x10, "block": 0x20, "fcyclic": 0x30}
_CORES = {name: value << 4 for name, value in _SOCKETS.items()}
NO_PACK = 0x400000
_ALIKE = {"pack": 0x800000, "nopack": NO_PACK}


class Shape(NamedTuple):
    """Sockets of a node, cores of a socket, threads of a core (--extra-node-info); None: any number."""

    sockets: int | None = None
    cores: int | None = None
    threads: int | None = None


OF_A_SHAPE = ("sockets_per_node", "cores_per_socket", "threads_per_core")


def shape_of(options: Options) -> Shape:
    """`2:4:1`; of a range the lower end counts. An option for one of the three goes before, if it comes later."""
    later = dict(dropwhile(lambda each: each[0] != "extra_node_info", options.items()))
    found: list[int | None] = []
    places = ("first", "second", "third")
    for place, name, said in zip(places, OF_A_SHAPE, (options.get("extra_node_info") or "").split(":"), strict=False):
        part = later.get(name) or said
        try:
            found.append(None if part in ("", "*") else count(part.partition("-")[0], 0))
        except NotACount:
            raise CommandError(f'sbatch: error: Invalid numeric value "{part}" for {place} arg of -B.') from None
    return Shape(*found)


def _put_shape(job: JobDescription, options: Options) -> None:
    sockets, cores, threads = shape_of(options)
    if sockets:
        job.sockets_per_node = sockets
    if cores:
        job.cores_per_socket = cores
    if threads:
        job.threads_per_core = threads
        tell(job, SLURM_THREADS_PER_CORE=str(threads))


HINTS = {
    "nomultithread": {"threads_per_core": 1},
    "multithread": {"ntasks_per_core": 0xFFFF},
    "compute_bound": {"threads_per_core": 1},
    "memory_bound": {"threads_per_core": 1, "cores_per_socket": 1},
}
_SAID_MORE_EXACTLY = ("extra_node_info", "ntasks_per_core", "threads_per_core", "cores_per_socket")


def _put_hint(job: JobDescription, options: Options) -> None:
    """A hint stands for other options, and counts for nothing beside them. The last one decides about threads."""
    if (hint := options.get("hint")) is None:
        return
    meant: dict[str, int] = {}
    for word in hint.split(","):
        if word.lower() not in HINTS:
            raise CommandError(f'sbatch: error: unrecognized --hint argument "{word}", see --hint=help')
        meant = {name: value for name, value in meant.items() if name == "cores_per_socket"} | HINTS[word.lower()]
    if any(name in options for name in _SAID_MORE_EXACTLY):
        return
    tell(job, SLURM_HINT=hint)
    for name, value in meant.items():
        setattr(job, name, value)
        if name != "cores_per_socket":
            tell(job, **{f"SLURM_{name.upper()}": str(value)})


def is_arbitrary(options: Options) -> bool:
    """Whether tasks go to the nodes that are named, one to each."""
    return (options.get("distribution") or "").lower().partition(",")[0] == "arbitrary"


def _put_distribution(job: JobDescription, options: Options) -> None:
    if not (given := options.get("distribution")):
        return
    spread, *rest = given.lower().split(",")
    flags = 0
    for word in rest:
        if word not in _ALIKE:
            raise ValueError(given)
        flags |= _ALIKE[word]
    if spread.startswith("plane"):
        size = spread.removeprefix("plane").removeprefix("=")
        if not size.isdecimal() or not int(size):
            raise CommandError(
                "sbatch: error: Invalid plane size or size not specified\n"
                "sbatch: error: Invalid --distribution specification", 255,
            )  # fmt: skip
        job.task_dist, job.plane_size, spread = int(TaskDistribution.PLANE) | flags, int(size), "plane"
        tell(job, SLURM_DIST_PLANESIZE=size)
    elif is_arbitrary(options):
        if not (nodes := options.get("nodelist")):
            what = "With Arbitrary distribution you need to specify a nodelist or hostfile with the -w option"
            raise CommandError(f"sbatch: error: {what}")
        job.task_dist = int(TaskDistribution.ARBITRARY) | flags
        tell(job, SLURM_ARBITRARY_NODELIST=fold(expand(nodes)))
    else:
        levels = [word if word != "*" else default for word, default in zip(spread.split(":"), _USUAL, strict=False)]
        tables = (_NODES, _SOCKETS, _CORES)
        if spread.count(":") > 2 or any(word not in table for word, table in zip(levels, tables, strict=False)):
            raise ValueError(given)
        job.task_dist = sum(table[word] for word, table in zip(levels, tables, strict=False)) | flags
        spread = ":".join(levels)
    tell(job, SLURM_DISTRIBUTION=",".join([spread, *rest]))


_USUAL = ("block", "cyclic", "cyclic")
_KINDS_OF_MEMORY = {"none": MemBind.NONE, "no": MemBind.NONE, "rank": MemBind.RANK, "local": MemBind.LOCAL}
_BESIDE = {"verbose": MemBind.VERBOSE, "sort": MemBind.SORT, "prefer": MemBind.PREFER}
_LISTS = {"map_mem": MemBind.MAP, "mask_mem": MemBind.MASK}
MEM_BINDS = _BESIDE | _KINDS_OF_MEMORY | _LISTS
_SHORT = {"p": "prefer", "q": "quiet", "v": "verbose"}
_LISTED = re.compile(r"((?:0x)?[0-9a-f]+)(?:\*([0-9]{1,4}))?")


def binding_of(given: str) -> tuple[list[str], list[str]]:
    """The words of a --cpu-bind or --mem-bind, and the items of its map or mask: `verbose,map_cpu:0*2,1` is
    verbose and map_cpu, with 0, 0 and 1."""
    words, listed = list[str](), list[str]()
    for word in filter(None, re.split("[,:=]", given.lower())):
        if any(each.startswith(("map_", "mask_")) for each in words) and (found := _LISTED.fullmatch(word)):
            listed += [found[1]] * int(found[2] or 1)
        else:
            words.append(word)
    return words, listed


def _put_memory(job: JobDescription, options: Options) -> None:
    """`verbose,local`, `map_mem:0*2,1`."""
    if not (given := options.get("mem_bind")):
        return
    said, listed = binding_of(given)
    flags, words = MemBind(0), list[str]()
    for word in (_SHORT.get(each, each) for each in said):
        if word == "quiet":
            flags, words = flags & ~MemBind.VERBOSE, [each for each in words if each != "verbose"]
        elif flag := MEM_BINDS.get(word):
            flags, words = flags | flag, [*words, word]
        else:
            raise CommandError(f'sbatch: error: unrecognized --mem-bind argument "{word}"', 255)
    if kind := next((word for word in words if word in _LISTS), None):
        if not listed:
            raise CommandError(f'sbatch: error: missing list for "--mem-bind={kind}:<list>"', 255)
        job.mem_bind = ",".join(each.removeprefix("0x") for each in listed)
        words = [*(word for word in words if word not in _LISTS), f"{kind}:{job.mem_bind}"]
    job.mem_bind_type = int(flags)
    tell(job, SLURM_MEM_BIND_VERBOSE="verbose" if flags & MemBind.VERBOSE else "quiet", SLURM_MEM_BIND=",".join(words))
    if flags & MemBind.SORT:
        tell(job, SLURM_MEM_BIND_SORT="sort")


_SPEEDS = {0x80000001: "Low", 0x80000002: "Medium", 0x80000003: "High", 0x80000004: "Highm1"}
_BY_SPEED = dict(zip(("lo[w]", "med[ium]", "hi[gh]", "highm1 him1"), _SPEEDS, strict=True))
_GOVERNORS = {"OnDemand": 0x84000000, "Performance": 0x82000000, "UserSpace": 0x80800000}
_FORBIDDEN = {"Conservative": 0x88000000, "PowerSave": 0x81000000, "SchedUtil": 0x80400000}
"""What CpuFreqGovernors of slurm.conf does not allow where it says nothing."""


def _put_speed(job: JobDescription, options: Options) -> None:
    """`LOWEST[-HIGHEST[:GOVERNOR]]`, or a governor alone. One speed is held by the governor UserSpace."""
    if not (given := options.get("cpu_freq")):
        return
    span, _, governor = given.partition(":")
    if not governor and find(span, _GOVERNORS | _FORBIDDEN):
        span, governor = "", span
    least, dash, most = span.partition("-")
    speeds = [_speed(each) for each in (least, most) if each or dash]
    if governor and span and not dash:
        raise _wrong_speed(f"gov on cpu-frec ({governor}) illegal without max")
    if dash and speeds[0] > speeds[-1]:
        raise _wrong_speed(f"min cpu-frec ({least}) must be < max cpu-freq ({most})")
    if dash:
        job.cpu_freq_min = speeds[0]
    elif speeds:
        job.cpu_freq_gov = _GOVERNORS["UserSpace"]
    if speeds:
        job.cpu_freq_max = speeds[-1]
    words = "-".join(_SPEEDS.get(each, str(each)) for each in speeds)
    if governor:
        if (found := find(governor, _GOVERNORS | _FORBIDDEN)) is None:
            raise _wrong_speed(f'unrecognized --cpu-freq argument "{given}"')
        if (name := found[0]) in _FORBIDDEN:
            raise _wrong_speed(f"governor of {name} is not allowed in slurm.conf")
        job.cpu_freq_gov = _GOVERNORS[name]
        words = f"{words}:{name}" if words else name
    tell(job, SLURM_CPU_FREQ_REQ=words)


def _speed(word: str) -> int:
    if word.isdecimal() and 0 < int(word) < 0x80000000:
        return int(word)
    if (found := find(word, _BY_SPEED)) is None:
        raise _wrong_speed(f'unrecognized --cpu-freq argument "{word}"')
    return found[1]


def _wrong_speed(text: str) -> CommandError:
    return CommandError(f"sbatch: error: {text}\nsbatch: error: Invalid --cpu-freq argument", 255)


def speeds_asked(record: JobInfo | StepInfo) -> str:
    """How fast processors are to be, and under which governor; empty where nothing is asked."""
    asked = (("CPU_min_freq", record.cpu_freq_min), ("CPU_max_freq", record.cpu_freq_max))
    parts = [f"{title}={_SPEEDS.get(speed, speed)} " for title, speed in asked if speed not in (0, NO_VAL)]
    if record.cpu_freq_gov not in (0, NO_VAL):
        parts.append(f"Governor={speed_text(record.cpu_freq_gov)}")
    return "".join(parts)


def speed_text(speed: int) -> str:
    """A processor's speed, which travels in kHz or as a word, or the governor of it."""
    if speed >= _WORDS_FROM:
        names = {number: name for name, number in (_GOVERNORS | _FORBIDDEN).items()}
        return names.get(speed) or _SPEEDS.get(speed, "Unknown")
    size, unit = next(((size, unit) for size, unit in _HERTZ if speed >= size), (1, ""))
    return f"{speed / size:.2f}".removesuffix(".00") + unit


_WORDS_FROM = 0x80000000
_HERTZ = ((1_000_000, "G"), (1000, "M"), (1, "K"))
_PROFILES = {"energy": 2, "lustre": 8, "network": 16, "task": 4}


def _put_profile(job: JobDescription, options: Options) -> None:
    if not (given := options.get("profile")):
        return
    words = given.lower().split(",")
    if words == ["none"]:
        job.profile, names = 1, ["None"]
    elif words == ["all"]:
        job.profile, names = 0xFFFFFFFF, [word.capitalize() for word in _PROFILES]
    elif set(words) <= set(_PROFILES):
        job.profile = sum({_PROFILES[word] for word in words})
        names = [word.capitalize() for word in _PROFILES if word in words]
    else:
        raise CommandError(f"sbatch: error: invalid --profile={given} option", 255)
    tell(job, SLURM_PROFILE=",".join(names))


def _profile(wire: int) -> str:
    if wire in (0, ProfileFlag.NONE):
        return "None" if wire else "NotSet"
    return ",".join(word.capitalize() for word, flag in _PROFILES.items() if wire & flag)


def _samples(given: str, now_s: float) -> str:
    """Seconds between two looks, for everything or by kind."""
    if not re.fullmatch(r"\d+|(?:(?:task|energy|network|filesystem)=\d+(?:,|$))+", given):
        raise CommandError(f"sbatch: error: Invalid --acctg-freq specification: {given}", 255)
    return given


FIELDS = (
    JobField(asked="sockets_per_node", option=takes("extra_node_info", "B"), put=_put_shape),
    JobField(asked="threads_per_core", option=takes("hint", variable="SBATCH_HINT SLURM_HINT"), put=_put_hint),
    JobField(asked="task_dist", option=takes("distribution", "m", variable="SBATCH_DISTRIBUTION", never_empty=True),
        put=_put_distribution),
    JobField(asked="mem_bind_type", option=takes("mem_bind", variable="SBATCH_MEM_BIND", never_empty=True),
        put=_put_memory),
    JobField("cpu_freq_min", option=takes("cpu_freq", variable="SBATCH_CPU_FREQ_REQ", never_empty=True), put=_put_speed,
        show=line("", text=lambda job, view: speeds_asked(job) or None)),
    JobField("profile", option=takes("profile", variable="SBATCH_PROFILE", never_empty=True), put=_put_profile,
        squeue=Column("PROFILE", write=_profile)),
    JobField(asked="acctg_freq", option=takes("acctg_freq", variable="SBATCH_ACCTG_FREQ"), read=if_any(_samples)),
    JobField("power_flags", option=takes("power", variable="SBATCH_POWER"),
        read=lambda given, now_s: 1 if given == "level" else None, show=line("Power", lambda wire: "")),
)  # fmt: skip
