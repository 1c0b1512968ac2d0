"""Options of a batch job that its steps inherit by variables. Older sbatch writes these down, newer does not."""

from __future__ import annotations

from flurm.core.records.jobs import JobSpec
from protocol.field_constants import CpuFrequency, ProfileFlag

__all__ = ["variables"]

_WORDS = "Low Medium High Highm1 Conservative OnDemand Performance PowerSave UserSpace SchedUtil"
_FREQUENCIES = {int(CpuFrequency[word.upper()]): word for word in _WORDS.split()}


def variables(spec: JobSpec) -> dict[str, str]:
    """Those of the options that it has."""
    told = {
        "SLURM_ACCTG_FREQ": spec.acctg_freq,
        "SLURM_CPU_FREQ_REQ": _frequency(spec),
        "SLURM_NETWORK": spec.network,
        "SLURM_PROFILE": spec.profile and _profile(spec.profile),
    }
    return {name: value for name, value in told.items() if value}


def _frequency(spec: JobSpec) -> str:
    def words(*numbers: int | None) -> str:
        return "-".join(_FREQUENCIES.get(each, str(each)) for each in numbers if each)

    if spec.cpu_freq_max and not spec.cpu_freq_min:  # a governor goes only with a range; sbatch has added this one
        return words(spec.cpu_freq_max)
    return ":".join(filter(None, (words(spec.cpu_freq_min, spec.cpu_freq_max), words(spec.cpu_freq_governor))))


def _profile(bits: int) -> str:
    gathered = (str(each.name).capitalize() for each in ProfileFlag if bits & each & ~ProfileFlag.NONE)
    return ",".join(sorted(gathered)) or "None"
