"""The program that a job of `flurm dev` runs when it has had no connection and no CPU activity for its --idle time.

It exits with status 0 if the job's GPUs have been idle for as long, after putting the reason into the job's comment.
Its last line of output is for the user.
"""

import sys

import msgspec

from flurm.client import job_monitor, jobs
from flurm.client.connection import ControllerClient, client_from_config
from flurm.client.errors import CommandError, NotConfiguredError, RpcError
from flurm.client.extensions import ask
from flurm.client.formatting import format_duration
from flurm.client.scontrol.update import empty_job_update
from protocol.constants import MessageType
from protocol.extensions import ListGpus
from protocol.messages import JobInfo
from protocol.tunnels import IDLE_COMMENT


def are_gpus_idle(job: JobInfo, timeout_s: int, controller: ControllerClient) -> bool:
    """Return whether each GPU of a job has been idle for a time. Raises CommandError if one is not measured."""
    gpus = ask(controller.request, ListGpus())
    times = [gpu.idle_s for gpu in gpus if any(holder.job == jobs.format_job_id(job) for holder in gpu.jobs)]
    if None in times or not times:
        raise CommandError("the use of its GPUs is not measured; see `flurm gpus`")
    return all(idle_s is not None and idle_s >= timeout_s for idle_s in times)


def main() -> int:
    """Check a job. The arguments are its ID, the timeout in seconds, and 1 if it has GPUs."""
    job_id, timeout_s, has_gpus = sys.argv[1], int(sys.argv[2]), sys.argv[3] == "1"
    reason = f"no connection and no CPU or GPU activity for {format_duration(timeout_s)}"
    try:
        controller = client_from_config()
        job = job_monitor.fetch_job_records(job_id, controller)[0]
        if jobs.node_count(job) > 1:
            raise CommandError("it has several nodes")
        if has_gpus and not are_gpus_idle(job, timeout_s, controller):
            return 1
        comment = "; ".join(filter(None, (f"{IDLE_COMMENT}{reason}", job.comment)))
        update = msgspec.structs.replace(empty_job_update(job_id), comment=comment[:1000])
        controller.request(MessageType.REQUEST_UPDATE_JOB, update)
    except (CommandError, NotConfiguredError, RpcError) as error:
        print(f"--idle cannot end this job now: {error}")
        return 1
    print(f"job {job_id} was ended by --idle: {reason}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
