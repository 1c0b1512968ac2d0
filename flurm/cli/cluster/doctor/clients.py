"""Doctor checks for Slurm programs of unsupported releases, on this host and among the controller's clients."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator

from flurm.cli.cluster.doctor.check_context import DoctorContext
from flurm.cli.cluster.doctor.findings import Finding, note, warning
from protocol import versions

TIMEOUT_S = 10.0
_ADVICE = "install a supported Slurm release on that host, or use FLURM's commands, such as `flurm sbatch`"


def check(context: DoctorContext) -> Iterator[Finding]:
    """Yield a warning for each unsupported release that is installed here or that the controller refused."""
    for release, host in (context.status or {}).get("unsupported_clients", {}).items():
        yield warning(
            f"the controller recently refused a client on {host} ({release}); {versions.SUPPORTED_RANGE}", _ADVICE
        )
    if (sinfo := shutil.which("sinfo")) is None:
        return
    if (release := _installed_release(sinfo)) is None:
        yield note(f"{sinfo} did not report its release; {versions.SUPPORTED_RANGE}", "check `sinfo --version`")
    elif release not in map(versions.name, versions.Version):
        yield warning(f"{sinfo} on this host belongs to Slurm {release}; {versions.SUPPORTED_RANGE}", _ADVICE)


def _installed_release(program: str) -> str | None:
    """Return the release that a Slurm command reports, such as "24.11", or None if it reports none."""
    # Slurm's commands load slurm.conf before they read their options, and search DNS for a controller without one.
    with tempfile.NamedTemporaryFile("w", prefix="flurm-doctor-") as conf:
        print("ClusterName=doctor\nSlurmctldHost=localhost", file=conf, flush=True)
        try:
            result = subprocess.run(
                [program, "--version"],
                env=os.environ | {"SLURM_CONF": conf.name},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=TIMEOUT_S,
                check=False,
            )
        except OSError, subprocess.TimeoutExpired:
            return None
    match = re.search(rb"^slurm\S* (\d+\.\d+)", result.stdout, re.MULTILINE)
    return match[1].decode() if match else None
