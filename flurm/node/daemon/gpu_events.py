"""The steps actor's requests to the actor that measures the GPUs (`actors.flurmd.gpus`).

They apply to NVIDIA GPUs on a cluster without a slurm.conf.
"""

from flurm.node.daemon import messages as m
from flurm.node.daemon.job_state import NodeJob, StepsActor, current_settings
from flurm.node.step_events import StepEnded
from flurm.slurm.launch.sections import GpuSection

MEASUREMENT_TIMEOUT_S = 10.0


def note_gpus(steps: StepsActor, job: NodeJob, gpus: GpuSection | None) -> None:
    """Remember the GPUs of a step until its job has ended and their memory is released."""
    if gpus and not current_settings(steps).has_slurm_conf:
        job.gpu_files.update(gpus["files"])
        job.has_gpu_part = gpus["is_part"] or job.has_gpu_part


def should_measure_first(event: StepEnded, job: NodeJob | None) -> bool:
    """Return whether another job on the same GPU may have made a step fail."""
    if job is None or not job.has_gpu_part or job.is_terminating:
        return False
    return event.wait_status != 0 and event.key in job.running


def measure_first(steps: StepsActor, event: StepEnded) -> None:
    """Delay the end of a step until the leader has a new sample, which shows whether the GPU is overdrawn."""
    steps.cast(m.GPUS, m.MeasureGpus(event))
    steps.send_after(MEASUREMENT_TIMEOUT_S, m.GpusMeasured(event))
