"""Job fields for GPUs and other TRES requested per job, node, socket or task."""

from flurm.client.errors import CommandError
from flurm.client.job_fields.environment import add_job_env
from flurm.client.job_fields.formatters import or_na
from flurm.client.job_fields.gpus import (
    apply_gpu_options,
    parse_gpu_bind,
    parse_gpu_freq,
    parse_gpu_memory,
    parse_gres_flags,
    with_gpu_part,
)
from flurm.client.job_fields.parsers import ValueParser, parse_count, parse_size_mib, skip_empty
from flurm.client.job_fields.schema import Column, JobField, Options, Update, UpdateRequest, line_if_set
from flurm.client.options import recent, with_arg
from protocol.messages.job_submit import JobDescription


def _add_tres_prefix(value: str, prefix: str) -> str:
    """Put `prefix:` before each item of a comma-separated list that is not already a `gres:` item.

    `gres/` is first rewritten as `gres:`.
    """
    items = value.replace("gres/", "gres:").split(",")
    return ",".join(entry if entry.startswith("gres:") else f"{prefix}:{entry}" for entry in items)


def _parse_tres_update(value: str, now_s: float) -> str:
    """Convert a `scontrol update` value such as `gres/gpu=2` to the wire form `gres:gpu:2`."""
    return _add_tres_prefix(value.replace("=", ":"), "gres") if value else ""


def _update_tres_per_task(change: UpdateRequest, value: str) -> None:
    """Apply a value such as `cpu=2,gres/gpu=1`, storing CPUs in `cpus_per_task` as a submission does."""
    assert isinstance(change.record, JobDescription)
    others = []
    for item in value.replace("=", ":").split(","):
        name, _, amount = item.partition(":")
        if name.lower() == "cpu":
            change.record.cpus_per_task = parse_count(amount, 0)
        elif name.partition("/")[0] == "license":
            others.append(item)
        else:
            others.append(_parse_tres_update(item, 0))
    change.record.tres_per_task = ",".join(others)


def _parse_mem_per_tres_update(value: str, now_s: float) -> str:
    """Parse a MemPerTres value such as `gres/gpu:2G`. The abbreviation `Mem=` also selects this key."""
    items = [entry.rpartition(":") for entry in value.replace("=", ":").split(",") if entry]
    if not all(name for name, _, _ in items):
        expected = "expected gres/gpu:SIZE; use MinMemoryNode or MinMemoryCPU for memory per node or CPU"
        raise CommandError(f"scontrol: error: Invalid MemPerTres value: {value}; {expected}")
    return _parse_tres_update(",".join(f"{name}:{parse_size_mib(size, now_s)}" for name, _, size in items), now_s)


def _with_gpu_prefix(parser: ValueParser) -> ValueParser:
    """Wrap a GPU option's parser so that it accepts `gpu:VALUE` and `gres/gpu:VALUE`."""

    def parse_prefixed(value: str, now_s: float) -> object:
        """Parse the VALUE of `[gres/]gpu:VALUE`, leaving empty text as it is. Raises ValueError."""
        name, _, spec = value.removeprefix("gres/").partition(":")
        try:
            return value and parser(spec if name == "gpu" else "", now_s)
        except CommandError:
            raise ValueError(value) from None

    return parse_prefixed


@skip_empty
def _parse_gpus(value: str, now_s: float) -> str:
    """Convert a GPU request such as `a100:2` to the wire form `gres:gpu:a100:2`."""
    return _add_tres_prefix(",".join(map(with_gpu_part, value.split(","))), "gres:gpu")


def _apply_gres(job: JobDescription, options: Options) -> None:
    """Merge `--gpus-per-node` and `--gres`. The controller uses the last entry, so `--gres` wins."""
    per_node = []
    if value := options.get("gpus_per_node"):
        per_node.append(_add_tres_prefix(value, "gres:gpu"))
    if (value := options.get("gres")) and value.lower() != "none":
        per_node.append(_add_tres_prefix(value, "gres"))
    job.tres_per_node = ",".join(per_node) or None


def _apply_mem_per_gpu(job: JobDescription, options: Options) -> None:
    """Set the job's `mem_per_tres` from `--mem-per-gpu`, if it is given."""
    if value := options.get("mem_per_gpu"):
        job.mem_per_tres = f"gres:gpu:{parse_size_mib(value, 0)}"


def _apply_tres_per_task(job: JobDescription, options: Options) -> None:
    """Add the licenses and GRES of `--tres-per-task`. Its CPUs and GPUs have become options of their own."""
    if not (text := options.get("tres_per_task")):
        return
    items = (_parse_tres_update(item, 0) if item.startswith("gres/") else item for item in text.split(","))
    job.tres_per_task = ",".join(filter(None, (job.tres_per_task, *items)))
    if gres := _gres_per_task(options):
        add_job_env(job, SLURM_TRES_PER_TASK=",".join(gres))


def _gres_per_task(options: Options) -> list[str]:
    """Return the items of `--tres-per-task` that request a GRES other than GPUs."""
    return [item for item in (options.get("tres_per_task") or "").split(",") if item.startswith("gres/")]


def _apply_tres_bind(job: JobDescription, options: Options) -> None:
    """Add the bindings of GRES other than GPUs. By default, each task is bound to what it requests."""
    counts: dict[str, int] = {}
    for name, _, count in (item.partition("=") for item in _gres_per_task(options)):
        if count.isdecimal() and int(count):  # A count with a suffix measures something other than devices.
            untyped = name.partition(":")[0]
            counts[untyped] = counts.get(untyped, 0) + int(count)
    bindings = {name: f"{name}:per_task:{count}" for name, count in counts.items()}
    bindings |= {item.partition(":")[0]: item for item in (options.get("tres_bind") or "").split("+") if item}
    if bindings:
        items = (item.removeprefix("gres/") for item in bindings.values())
        job.tres_bind = "+".join(filter(None, (job.tres_bind, *items)))
        add_job_env(job, SLURM_TRES_BIND="+".join(bindings.values()))


def _parse_cpus_per_gpu(value: str, now_s: float) -> str:
    """Convert the `--cpus-per-gpu` count to the wire form `gres:gpu:COUNT`."""
    return f"gres:gpu:{parse_count(value, now_s)}"


FIELDS = (
    JobField("cpus_per_tres", option=with_arg("cpus_per_gpu", env_var="SBATCH_CPUS_PER_GPU"), parse=_parse_cpus_per_gpu,
        update=Update("CpusPerTr[es]", _parse_tres_update),
        squeue=Column("CPUS_PER_TRES", fmt=or_na, names="cpus-per-tres"), show=line_if_set("CpusPerTres")),
    JobField("mem_per_tres", option=with_arg("mem_per_gpu", env_var="SBATCH_MEM_PER_GPU", never_empty=True),
        apply=_apply_mem_per_gpu, update=Update("MemPerTres", _parse_mem_per_tres_update),
        squeue=Column("MEM_PER_TRES", fmt=or_na, names="mem-per-tres"), show=line_if_set("MemPerTres")),
    JobField("tres_bind", option=with_arg("gpu_bind", env_var="SBATCH_GPU_BIND"), parse=parse_gpu_bind,
        update=Update("TresB[ind]", _with_gpu_prefix(parse_gpu_bind)),
        squeue=Column("TRES_BIND", fmt=or_na, names="tres-bind"), show=line_if_set("TresBind")),
    JobField("tres_freq", option=with_arg("gpu_freq", env_var="SBATCH_GPU_FREQ"), parse=parse_gpu_freq,
        update=Update("TresF[req]", _with_gpu_prefix(parse_gpu_freq)),
        squeue=Column("TRES_FREQ", fmt=or_na, names="tres-freq"), show=line_if_set("TresFreq")),
    JobField("tres_per_job", option=with_arg("gpus", "G", env_var="SBATCH_GPUS"), parse=_parse_gpus,
        update=Update("TresPerJ[ob]", _parse_tres_update),
        squeue=Column("TRES_PER_JOB", fmt=or_na, names="tres-per-job"), show=line_if_set("TresPerJob")),
    JobField("tres_per_job", option=recent(with_arg("gpu_mem")), parse=parse_gpu_memory),
    JobField("tres_per_node", option=with_arg("gres", env_var="SBATCH_GRES"), apply=_apply_gres,
        update=Update("Gr[es] TresPerN[ode]", _parse_tres_update),
        squeue=Column("TRES_PER_NODE", "b", or_na, names="gres tres-per-node", sort_key=True),
        show=line_if_set("TresPerNode")),
    JobField("tres_per_node", option=with_arg("gpus_per_node", env_var="SBATCH_GPUS_PER_NODE"), apply=_apply_gres),
    JobField("tres_per_socket", option=with_arg("gpus_per_socket", env_var="SBATCH_GPUS_PER_SOCKET"), parse=_parse_gpus,
        update=Update("TresPerS[ocket]", _parse_tres_update),
        squeue=Column("TRES_PER_SOCKET", fmt=or_na, names="tres-per-socket"), show=line_if_set("TresPerSocket")),
    JobField("tres_per_task", option=with_arg("gpus_per_task", env_var="SBATCH_GPUS_PER_TASK"), parse=_parse_gpus,
        update=Update("TresPerT[ask]", apply=_update_tres_per_task),
        squeue=Column("TRES_PER_TASK", fmt=or_na, names="tres-per-task"), show=line_if_set("TresPerTask")),
    JobField("tres_per_task", option=with_arg("tres_per_task", env_var="SBATCH_TRES_PER_TASK"),
        apply=_apply_tres_per_task),
    JobField("tres_bind", option=with_arg("tres_bind", env_var="SBATCH_TRES_BIND"), apply=_apply_tres_bind),
    JobField(desc_field="ntasks_per_tres", apply=apply_gpu_options,
        option=with_arg("ntasks_per_gpu", "", "ntasks-per-gpu", "ntasks-per-tres", never_empty=True)),
    JobField(desc_field="bitflags", option=with_arg("gres_flags", env_var="SBATCH_GRES_FLAGS"),
        parse=skip_empty(parse_gres_flags)),
)  # fmt: skip
