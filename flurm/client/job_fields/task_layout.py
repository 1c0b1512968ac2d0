"""Job fields for task distribution, hints, memory binding, CPU frequency and profiling."""

import re
from itertools import dropwhile
from typing import NamedTuple

from flurm.client.abbreviations import lookup_keyword
from flurm.client.errors import CommandError
from flurm.client.job_fields.environment import add_job_env
from flurm.client.job_fields.parsers import InvalidCountError, parse_count, skip_empty
from flurm.client.job_fields.schema import Column, JobField, Options, new_line
from flurm.client.options import with_arg
from flurm.util.lazy_pattern import lazy_pattern
from protocol.constants import NO_VAL, MemBind, ProfileFlag, TaskDistribution
from protocol.hostlist import expand, fold
from protocol.messages.job_info import JobInfo
from protocol.messages.job_submit import JobDescription
from protocol.messages.steps import StepInfo

_NODES = {"block": int(TaskDistribution.BLOCK), "cyclic": int(TaskDistribution.CYCLIC)}
_SOCKETS = {"cyclic": 0x10, "block": 0x20, "fcyclic": 0x30}
_CORES = {name: value << 4 for name, value in _SOCKETS.items()}
NO_PACK = 0x400000
_PACK_FLAGS = {"pack": 0x800000, "nopack": NO_PACK}


class NodeShape(NamedTuple):
    """The sockets per node, cores per socket and threads per core of -B. None means any number."""

    sockets: int | None = None
    cores: int | None = None
    threads: int | None = None


SHAPE_OPTIONS = ("sockets_per_node", "cores_per_socket", "threads_per_core")


def parse_node_shape(options: Options) -> NodeShape:
    """Parse `--extra-node-info`, such as `2:4:1`, using the lower bound of a range.

    A later option for one of the three counts overrides it.
    """
    later = dict(dropwhile(lambda item: item[0] != "extra_node_info", options.items()))
    counts: list[int | None] = []
    ordinals = ("first", "second", "third")
    for ordinal, name, text in zip(
        ordinals, SHAPE_OPTIONS, (options.get("extra_node_info") or "").split(":"), strict=False
    ):
        part = later.get(name) or text
        try:
            counts.append(None if part in ("", "*") else parse_count(part.partition("-")[0], 0))
        except InvalidCountError:
            raise CommandError(f'sbatch: error: Invalid numeric value "{part}" for {ordinal} arg of -B.') from None
    return NodeShape(*counts)


def _apply_node_shape(job: JobDescription, options: Options) -> None:
    """Set the job's socket, core and thread counts from -B, and export SLURM_THREADS_PER_CORE."""
    sockets, cores, threads = parse_node_shape(options)
    if sockets:
        job.sockets_per_node = sockets
    if cores:
        job.cores_per_socket = cores
    if threads:
        job.threads_per_core = threads
        add_job_env(job, SLURM_THREADS_PER_CORE=str(threads))


HINTS = {
    "nomultithread": {"threads_per_core": 1},
    "multithread": {"ntasks_per_core": 0xFFFF},
    "compute_bound": {"threads_per_core": 1},
    "memory_bound": {"threads_per_core": 1, "cores_per_socket": 1},
}
_OPTIONS_OVERRIDING_HINT = ("extra_node_info", "ntasks_per_core", "threads_per_core", "cores_per_socket")


def _apply_hint(job: JobDescription, options: Options) -> None:
    """Set and export the thread and core counts that `--hint` implies.

    The hint is ignored if -B, --ntasks-per-core, --threads-per-core or --cores-per-socket is given. The last hint
    determines the thread settings.
    """
    if (hint := options.get("hint")) is None:
        return
    implied: dict[str, int] = {}
    for word in hint.split(","):
        if word.lower() not in HINTS:
            raise CommandError(f'sbatch: error: unrecognized --hint argument "{word}", see --hint=help')
        implied = {name: value for name, value in implied.items() if name == "cores_per_socket"} | HINTS[word.lower()]
    if any(name in options for name in _OPTIONS_OVERRIDING_HINT):
        return
    add_job_env(job, SLURM_HINT=hint)
    for name, value in implied.items():
        setattr(job, name, value)
        if name != "cores_per_socket":
            add_job_env(job, **{f"SLURM_{name.upper()}": str(value)})


def is_arbitrary(options: Options) -> bool:
    """Return whether the distribution is `arbitrary`, which places one task on each listed node."""
    return (options.get("distribution") or "").lower().partition(",")[0] == "arbitrary"


def _apply_distribution(job: JobDescription, options: Options) -> None:
    """Set the job's task distribution from `--distribution` and export it to the environment.

    Raises ValueError or CommandError.
    """
    if not (spec := options.get("distribution")):
        return
    method, *rest = spec.lower().split(",")
    flags = 0
    for word in rest:
        if word not in _PACK_FLAGS:
            raise ValueError(spec)
        flags |= _PACK_FLAGS[word]
    if method.startswith("plane"):
        size = method.removeprefix("plane").removeprefix("=")
        if not size.isdecimal() or not int(size):
            raise CommandError(
                "sbatch: error: Invalid plane size or size not specified\n"
                "sbatch: error: Invalid --distribution specification", 255,
            )  # fmt: skip
        job.task_dist, job.plane_size, method = int(TaskDistribution.PLANE) | flags, int(size), "plane"
        add_job_env(job, SLURM_DIST_PLANESIZE=size)
    elif is_arbitrary(options):
        if not (nodes := options.get("nodelist")):
            message = "With Arbitrary distribution you need to specify a nodelist or hostfile with the -w option"
            raise CommandError(f"sbatch: error: {message}")
        job.task_dist = int(TaskDistribution.ARBITRARY) | flags
        add_job_env(job, SLURM_ARBITRARY_NODELIST=fold(expand(nodes)))
    else:
        levels = [
            word if word != "*" else default
            for word, default in zip(method.split(":"), _DEFAULT_DISTRIBUTION, strict=False)
        ]
        tables = (_NODES, _SOCKETS, _CORES)
        if method.count(":") > 2 or any(word not in table for word, table in zip(levels, tables, strict=False)):
            raise ValueError(spec)
        job.task_dist = sum(table[word] for word, table in zip(levels, tables, strict=False)) | flags
        method = ":".join(levels)
    add_job_env(job, SLURM_DISTRIBUTION=",".join([method, *rest]))


_DEFAULT_DISTRIBUTION = ("block", "cyclic", "cyclic")
_MEM_BIND_TYPES = {"none": MemBind.NONE, "no": MemBind.NONE, "rank": MemBind.RANK, "local": MemBind.LOCAL}
_MEM_BIND_MODIFIERS = {"verbose": MemBind.VERBOSE, "sort": MemBind.SORT, "prefer": MemBind.PREFER}
_MEM_BIND_LISTS = {"map_mem": MemBind.MAP, "mask_mem": MemBind.MASK}
MEM_BINDS = _MEM_BIND_MODIFIERS | _MEM_BIND_TYPES | _MEM_BIND_LISTS
_MEM_BIND_ALIASES = {"p": "prefer", "q": "quiet", "v": "verbose"}
_BIND_LIST_ITEM = lazy_pattern(r"((?:0x)?[0-9a-f]+)(?:\*([0-9]{1,4}))?")


def split_bind_spec(spec: str) -> tuple[list[str], list[str]]:
    """Split a --cpu-bind or --mem-bind value into its keywords and its map or mask items.

    For example, `verbose,map_cpu:0*2,1` gives (["verbose", "map_cpu"], ["0", "0", "1"]).
    """
    words, items = list[str](), list[str]()
    for word in filter(None, re.split("[,:=]", spec.lower())):
        if any(item.startswith(("map_", "mask_")) for item in words) and (match := _BIND_LIST_ITEM.fullmatch(word)):
            items += [match[1]] * int(match[2] or 1)
        else:
            words.append(word)
    return words, items


def _apply_mem_bind(job: JobDescription, options: Options) -> None:
    """Apply a `--mem-bind` value such as `verbose,local` or `map_mem:0*2,1`."""
    if not (spec := options.get("mem_bind")):
        return
    keywords, items = split_bind_spec(spec)
    flags, words = MemBind(0), list[str]()
    for word in (_MEM_BIND_ALIASES.get(item, item) for item in keywords):
        if word == "quiet":
            flags, words = flags & ~MemBind.VERBOSE, [item for item in words if item != "verbose"]
        elif flag := MEM_BINDS.get(word):
            flags, words = flags | flag, [*words, word]
        else:
            raise CommandError(f'sbatch: error: unrecognized --mem-bind argument "{word}"', 255)
    if kind := next((word for word in words if word in _MEM_BIND_LISTS), None):
        if not items:
            raise CommandError(f'sbatch: error: missing list for "--mem-bind={kind}:<list>"', 255)
        job.mem_bind = ",".join(item.removeprefix("0x") for item in items)
        words = [*(word for word in words if word not in _MEM_BIND_LISTS), f"{kind}:{job.mem_bind}"]
    job.mem_bind_type = int(flags)
    add_job_env(
        job, SLURM_MEM_BIND_VERBOSE="verbose" if flags & MemBind.VERBOSE else "quiet", SLURM_MEM_BIND=",".join(words)
    )
    if flags & MemBind.SORT:
        add_job_env(job, SLURM_MEM_BIND_SORT="sort")


_FREQ_NAMES = {0x80000001: "Low", 0x80000002: "Medium", 0x80000003: "High", 0x80000004: "Highm1"}
_FREQ_BY_KEYWORD = dict(zip(("lo[w]", "med[ium]", "hi[gh]", "highm1 him1"), _FREQ_NAMES, strict=True))
_GOVERNORS = {"OnDemand": 0x84000000, "Performance": 0x82000000, "UserSpace": 0x80800000}
_FORBIDDEN_GOVERNORS = {"Conservative": 0x88000000, "PowerSave": 0x81000000, "SchedUtil": 0x80400000}
"""Governors that the default CpuFreqGovernors setting does not allow."""


def _apply_cpu_freq(job: JobDescription, options: Options) -> None:
    """Apply `--cpu-freq=MIN[-MAX[:GOVERNOR]]` or a governor alone. One frequency implies UserSpace."""
    if not (spec := options.get("cpu_freq")):
        return
    freq_range, _, governor = spec.partition(":")
    if not governor and lookup_keyword(freq_range, _GOVERNORS | _FORBIDDEN_GOVERNORS):
        freq_range, governor = "", freq_range
    low, dash, high = freq_range.partition("-")
    freqs = [_parse_cpu_freq(item) for item in (low, high) if item or dash]
    if governor and freq_range and not dash:
        raise _cpu_freq_error(f"gov on cpu-frec ({governor}) illegal without max")
    if dash and freqs[0] > freqs[-1]:
        raise _cpu_freq_error(f"min cpu-frec ({low}) must be < max cpu-freq ({high})")
    if dash:
        job.cpu_freq_min = freqs[0]
    elif freqs:
        job.cpu_freq_gov = _GOVERNORS["UserSpace"]
    if freqs:
        job.cpu_freq_max = freqs[-1]
    env_value = "-".join(_FREQ_NAMES.get(item, str(item)) for item in freqs)
    if governor:
        if (match := lookup_keyword(governor, _GOVERNORS | _FORBIDDEN_GOVERNORS)) is None:
            raise _cpu_freq_error(f'unrecognized --cpu-freq argument "{spec}"')
        if (name := match[0]) in _FORBIDDEN_GOVERNORS:
            raise _cpu_freq_error(f"governor of {name} is not allowed in slurm.conf")
        job.cpu_freq_gov = _GOVERNORS[name]
        env_value = f"{env_value}:{name}" if env_value else name
    add_job_env(job, SLURM_CPU_FREQ_REQ=env_value)


def _parse_cpu_freq(word: str) -> int:
    """Parse one `--cpu-freq` bound, in kHz or a level such as `low`, into its wire value."""
    if word.isdecimal() and 0 < int(word) < 0x80000000:
        return int(word)
    if (match := lookup_keyword(word, _FREQ_BY_KEYWORD)) is None:
        raise _cpu_freq_error(f'unrecognized --cpu-freq argument "{word}"')
    return match[1]


def _cpu_freq_error(text: str) -> CommandError:
    """Build sbatch's invalid `--cpu-freq` error, with `text` as the reason."""
    return CommandError(f"sbatch: error: {text}\nsbatch: error: Invalid --cpu-freq argument", 255)


def format_cpu_freq_request(record: JobInfo | StepInfo) -> str:
    """Format the requested CPU frequency range and governor, or return "" if there is none."""
    bounds = (("CPU_min_freq", record.cpu_freq_min), ("CPU_max_freq", record.cpu_freq_max))
    parts = [f"{title}={_FREQ_NAMES.get(freq, freq)} " for title, freq in bounds if freq not in (0, NO_VAL)]
    if record.cpu_freq_gov not in (0, NO_VAL):
        parts.append(f"Governor={format_cpu_freq(record.cpu_freq_gov)}")
    return "".join(parts)


def format_cpu_freq(freq: int) -> str:
    """Format a wire value that holds a frequency in kHz, a named level or a governor."""
    if freq >= _MIN_SYMBOLIC_FREQ:
        names = {number: name for name, number in (_GOVERNORS | _FORBIDDEN_GOVERNORS).items()}
        return names.get(freq) or _FREQ_NAMES.get(freq, "Unknown")
    size, unit = next(((size, unit) for size, unit in _FREQ_UNITS if freq >= size), (1, ""))
    return f"{freq / size:.2f}".removesuffix(".00") + unit


_MIN_SYMBOLIC_FREQ = 0x80000000
_FREQ_UNITS = ((1_000_000, "G"), (1000, "M"), (1, "K"))
_PROFILES = {"energy": 2, "lustre": 8, "network": 16, "task": 4}


def _apply_profile(job: JobDescription, options: Options) -> None:
    """Set the job's profiling flags from `--profile` and export SLURM_PROFILE."""
    if not (spec := options.get("profile")):
        return
    words = spec.lower().split(",")
    if words == ["none"]:
        job.profile, names = 1, ["None"]
    elif words == ["all"]:
        job.profile, names = 0xFFFFFFFF, [word.capitalize() for word in _PROFILES]
    elif set(words) <= set(_PROFILES):
        job.profile = sum({_PROFILES[word] for word in words})
        names = [word.capitalize() for word in _PROFILES if word in words]
    else:
        raise CommandError(f"sbatch: error: invalid --profile={spec} option", 255)
    add_job_env(job, SLURM_PROFILE=",".join(names))


def _format_profile(wire: int) -> str:
    """Format `--profile` flag bits as names such as `Energy,Task`, or as `None` or `NotSet`."""
    if wire in (0, ProfileFlag.NONE):
        return "None" if wire else "NotSet"
    return ",".join(word.capitalize() for word, flag in _PROFILES.items() if wire & flag)


def _parse_acctg_freq(spec: str, now_s: float) -> str:
    """Validate `--acctg-freq`: a sampling interval in seconds, either overall or per data type."""
    if not re.fullmatch(r"\d+|(?:(?:task|energy|network|filesystem)=\d+(?:,|$))+", spec):
        raise CommandError(f"sbatch: error: Invalid --acctg-freq specification: {spec}", 255)
    return spec


FIELDS = (
    JobField(desc_field="sockets_per_node", option=with_arg("extra_node_info", "B"), apply=_apply_node_shape),
    JobField(desc_field="threads_per_core", option=with_arg("hint", env_var="SBATCH_HINT SLURM_HINT"),
        apply=_apply_hint),
    JobField(desc_field="task_dist",
        option=with_arg("distribution", "m", env_var="SBATCH_DISTRIBUTION", never_empty=True),
        apply=_apply_distribution),
    JobField(desc_field="mem_bind_type", option=with_arg("mem_bind", env_var="SBATCH_MEM_BIND", never_empty=True),
        apply=_apply_mem_bind),
    JobField("cpu_freq_min", option=with_arg("cpu_freq", env_var="SBATCH_CPU_FREQ_REQ", never_empty=True),
        apply=_apply_cpu_freq, show=new_line("", text=lambda job, view: format_cpu_freq_request(job) or None)),
    JobField("profile", option=with_arg("profile", env_var="SBATCH_PROFILE", never_empty=True), apply=_apply_profile,
        squeue=Column("PROFILE", fmt=_format_profile)),
    JobField(desc_field="acctg_freq", option=with_arg("acctg_freq", env_var="SBATCH_ACCTG_FREQ"),
        parse=skip_empty(_parse_acctg_freq)),
    JobField("power_flags", option=with_arg("power", env_var="SBATCH_POWER"),
        parse=lambda spec, now_s: 1 if spec == "level" else None, show=new_line("Power", lambda wire: "")),
)  # fmt: skip
