"""The sides of the comparison, with every setting and script line in which they differ."""

from typing import NamedTuple

RETRIES = 5

_TUNED_CONF = """\
SlurmdTimeout=10
MessageTimeout=5
KillWait=2
ReturnToService=2
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,sched_interval=1,bf_interval=1"""

_REQUEUE_ON_FAILURE = f"""\
run=${{SLURM_RESTART_COUNT:-0}} id=$SLURM_JOB_ID
[ -z "$SLURM_ARRAY_JOB_ID" ] || id=${{SLURM_ARRAY_JOB_ID}}_$SLURM_ARRAY_TASK_ID
# A run that was cut off must not requeue its successor.
if ((run < {RETRIES} && run == $(squeue -h -j $id -O RestartCnt))); then
    trap '' TERM
    scontrol requeue $id
    ((SLURM_JOB_NUM_NODES > 1)) || scontrol update JobId=$id ExcNodeList=$SLURMD_NODENAME
fi"""


class Side(NamedTuple):
    """A workload manager with its extra slurm.conf lines, and the directives and failure handler of its jobs."""

    label: str
    is_flurm: bool = False
    release: str = "22.05"
    conf: str = ""
    directives: str = "#SBATCH --requeue"
    on_failure: str = ""


SIDES = {
    "slurm-default": Side("Slurm 22.05, defaults"),
    "slurm": Side("Slurm 22.05, tuned", conf=f"{_TUNED_CONF}\nAuthInfo=cred_expire=5", on_failure=_REQUEUE_ON_FAILURE),
    "slurm-26.05": Side(
        "Slurm 26.05, tuned",
        release="26.05",
        conf=f"{_TUNED_CONF},requeue_delay=1\nSlurmctldParameters=enable_expedited_requeue",
        directives="#SBATCH --requeue=expedite",
        on_failure=_REQUEUE_ON_FAILURE,
    ),
    "flurm": Side("FLURM", is_flurm=True, directives=f"#FLURM --retries={RETRIES} --fence"),
}
