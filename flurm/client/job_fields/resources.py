"""GPUs and other resources that are counted by job, node, socket or task."""

from __future__ import annotations

from flurm.client.errors import CommandError
from flurm.client.job_fields.gpus import put_gpus, read_bind, read_flags, read_frequency
from flurm.client.job_fields.reading import Read, count, if_any, mebibytes
from flurm.client.job_fields.row import Change, Column, JobField, Options, Update, only
from flurm.client.job_fields.writing import or_na
from flurm.client.options import takes
from protocol.messages import JobDescription

__all__ = ["FIELDS"]


def _tres(given: str, kind: str) -> str:
    items = given.replace("gres/", "gres:").split(",")
    return ",".join(each if each.startswith("gres:") else f"{kind}:{each}" for each in items)


def _changed(given: str, now_s: float) -> str:
    return _tres(given.replace("=", ":"), "gres") if given else ""


def _change_each_task(change: Change, given: str) -> None:
    """`cpu=2,gres/gpu=1`; the CPUs go where they count, as at a submission."""
    assert isinstance(change.record, JobDescription)
    others = []
    for item in given.replace("=", ":").split(","):
        name, _, amount = item.partition(":")
        if name.lower() == "cpu":
            change.record.cpus_per_task = count(amount, 0)
        else:
            others.append(item)
    change.record.tres_per_task = _changed(",".join(others), 0)


def _changed_memory(given: str, now_s: float) -> str:
    """`gres/gpu:2G`. Who types `Mem=` comes here too."""
    items = [each.rpartition(":") for each in given.replace("=", ":").split(",") if each]
    if not all(name for name, _, _ in items):
        expected = "expected gres/gpu:SIZE; use MinMemoryNode or MinMemoryCPU for memory per node or CPU"
        raise CommandError(f"scontrol: error: Invalid MemPerTres value: {given}; {expected}")
    return _changed(",".join(f"{name}:{mebibytes(size, now_s)}" for name, _, size in items), now_s)


def _of_gpus(read: Read) -> Read:
    """What reads `gpu:HOW` and `gres/gpu:HOW`, from what reads an option's HOW."""

    def changed(given: str, now_s: float) -> object:
        name, _, how = given.removeprefix("gres/").partition(":")
        try:
            return given and read(how if name == "gpu" else "", now_s)
        except CommandError:
            raise ValueError(given) from None

    return changed


@if_any
def _gpus(given: str, now_s: float) -> str:
    return _tres(given, "gres:gpu")


def _put_gres(job: JobDescription, options: Options) -> None:
    """`--gres` and `--gpus-per-node` together. Of the same kind the controller takes the last: that of `--gres`."""
    per_node = []
    if given := options.get("gpus_per_node"):
        per_node.append(_tres(given, "gres:gpu"))
    if (given := options.get("gres")) and given.lower() != "none":
        per_node.append(_tres(given, "gres"))
    job.tres_per_node = ",".join(per_node) or None


def _put_memory_per_gpu(job: JobDescription, options: Options) -> None:
    if given := options.get("mem_per_gpu"):
        job.mem_per_tres = f"gres:gpu:{mebibytes(given, 0)}"


def _per_gpu(given: str, now_s: float) -> str:
    return f"gres:gpu:{count(given, now_s)}"


FIELDS = (
    JobField("cpus_per_tres", option=takes("cpus_per_gpu", variable="SBATCH_CPUS_PER_GPU"), read=_per_gpu,
        update=Update("CpusPerTr[es]", _changed),
        squeue=Column("CPUS_PER_TRES", write=or_na, words="cpus-per-tres"), show=only("CpusPerTres")),
    JobField("mem_per_tres", option=takes("mem_per_gpu", variable="SBATCH_MEM_PER_GPU", never_empty=True),
        put=_put_memory_per_gpu,
        update=Update("MemPerTres", _changed_memory),
        squeue=Column("MEM_PER_TRES", write=or_na, words="mem-per-tres"),
        show=only("MemPerTres")),
    JobField("tres_bind", option=takes("gpu_bind", variable="SBATCH_GPU_BIND"), read=read_bind,
        update=Update("TresB[ind]", _of_gpus(read_bind)),
        squeue=Column("TRES_BIND", write=or_na, words="tres-bind"),
        show=only("TresBind")),
    JobField("tres_freq", option=takes("gpu_freq", variable="SBATCH_GPU_FREQ"), read=read_frequency,
        update=Update("TresF[req]", _of_gpus(read_frequency)),
        squeue=Column("TRES_FREQ", write=or_na, words="tres-freq"),
        show=only("TresFreq")),
    JobField("tres_per_job", option=takes("gpus", "G", variable="SBATCH_GPUS"), read=_gpus,
        update=Update("TresPerJ[ob]", _changed),
        squeue=Column("TRES_PER_JOB", write=or_na, words="tres-per-job"), show=only("TresPerJob")),
    JobField("tres_per_node", option=takes("gres", variable="SBATCH_GRES"), put=_put_gres,
        update=Update("Gr[es] TresPerN[ode]", _changed),
        squeue=Column("TRES_PER_NODE", "b", or_na, words="gres tres-per-node", order=True),
        show=only("TresPerNode")),
    JobField("tres_per_node", option=takes("gpus_per_node", variable="SBATCH_GPUS_PER_NODE"), put=_put_gres),
    JobField("tres_per_socket", option=takes("gpus_per_socket", variable="SBATCH_GPUS_PER_SOCKET"), read=_gpus,
        update=Update("TresPerS[ocket]", _changed),
        squeue=Column("TRES_PER_SOCKET", write=or_na, words="tres-per-socket"),
        show=only("TresPerSocket")),
    JobField("tres_per_task", option=takes("gpus_per_task", variable="SBATCH_GPUS_PER_TASK"), read=_gpus,
        update=Update("TresPerT[ask]", put=_change_each_task),
        squeue=Column("TRES_PER_TASK", write=or_na, words="tres-per-task"), show=only("TresPerTask")),
    JobField(asked="ntasks_per_tres", put=put_gpus,
        option=takes("ntasks_per_gpu", "", "ntasks-per-gpu", "ntasks-per-tres", never_empty=True)),
    JobField(asked="bitflags", option=takes("gres_flags", variable="SBATCH_GRES_FLAGS"), read=if_any(read_flags)),
)  # fmt: skip
