"""The messages from the steps actor to the actor that copies jobs' files (`actors.flurmd.copies`)."""

import os
import posixpath

from flurm.node.daemon import messages as m
from flurm.node.daemon.job_state import NodeJob, StepsActor, current_settings
from flurm.node.launch.srun_spec import SrunSpec
from flurm.node.step_events import StepEnded, StepFailedToStart
from flurm.slurm.launch.spec import EXTERN_STEP, LaunchSpec
from protocol.job_directory import rank_of


def announce_launch(steps: StepsActor, spec: LaunchSpec | SrunSpec) -> None:
    """Announce a step that writes a job's output or uses its directory."""
    settings, code = current_settings(steps), spec.run.get("code")
    rank = rank_of(settings.node_name, code.get("nodes")) if code else None
    if settings.has_slurm_conf or spec.key.step_id == EXTERN_STEP or not (spec.key.is_batch or rank is not None):
        return
    display_id = str(spec.job_id)
    if isinstance(spec, LaunchSpec) and spec.is_array_task:
        display_id = f"{spec.array_job_id}_{spec.array_task_id}"
    launch = m.StepLaunched(
        spec.job_id, spec.run.get("number", spec.restart_count), spec.key.is_batch, spec.uid, display_id,
        posixpath.basename(code["directory"]) if code else "", code["digest"] if code else "", rank,
    )  # fmt: skip
    steps.cast(m.COPIES, launch)


def announce_end(steps: StepsActor, event: StepEnded | StepFailedToStart, job: NodeJob) -> None:
    """Announce the end of a step, if it was the job's last one on this node."""
    if current_settings(steps).has_slurm_conf or any(key.step_id != EXTERN_STEP for key in job.running):
        return
    ended_s, is_lost = (event.usage.ended_s, event.lost) if isinstance(event, StepEnded) else (0.0, False)
    is_clean = not (event.wait_status or event.slurm_rc or is_lost)
    # A shell reports the signal that has ended its program as an exit code above 128.
    is_signaled = os.WIFSIGNALED(event.wait_status) or os.WEXITSTATUS(event.wait_status) > 128
    key = event.key
    steps.cast(m.COPIES, m.JobStopped(key.job_id, key.restart_count, ended_s, is_clean, is_lost, is_signaled))
