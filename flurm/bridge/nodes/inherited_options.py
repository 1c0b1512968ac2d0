"""Environment variables through which steps inherit a batch job's options.

Older versions of sbatch set them; newer ones do not.
"""

from flurm.core.records.jobs import JobSpec
from protocol.field_constants import CpuFrequency, ProfileFlag

_FREQUENCY_NAMES = "Low Medium High Highm1 Conservative OnDemand Performance PowerSave UserSpace SchedUtil"
_FREQUENCIES = {int(CpuFrequency[word.upper()]): word for word in _FREQUENCY_NAMES.split()}


def option_variables(spec: JobSpec) -> dict[str, str]:
    """Return the variables for the job's --acctg-freq, --cpu-freq, --network and --profile, where set."""
    values = {
        "SLURM_ACCTG_FREQ": spec.acctg_freq,
        "SLURM_CPU_FREQ_REQ": _format_cpu_freq(spec),
        "SLURM_NETWORK": spec.network,
        "SLURM_PROFILE": spec.profile and _format_profile(spec.profile),
    }
    return {name: value for name, value in values.items() if value}


def _format_cpu_freq(spec: JobSpec) -> str:
    """Format a job's --cpu-freq as `min-max:governor`, omitting the parts that are not set."""

    def join_names(*numbers: int | None) -> str:
        """Join the nonzero CPU frequencies or governors with `-`, using names such as `Low` if known."""
        return "-".join(_FREQUENCIES.get(value, str(value)) for value in numbers if value)

    if spec.cpu_freq_max and not spec.cpu_freq_min:  # A governor is valid only with a range. sbatch added this one.
        return join_names(spec.cpu_freq_max)
    return ":".join(
        filter(None, (join_names(spec.cpu_freq_min, spec.cpu_freq_max), join_names(spec.cpu_freq_governor)))
    )


def _format_profile(bits: int) -> str:
    """Format a --profile mask as comma-separated names, such as `Energy,Task`, or as `None`."""
    names = (str(flag.name).capitalize() for flag in ProfileFlag if bits & flag & ~ProfileFlag.NONE)
    return ",".join(sorted(names)) or "None"
