"""The actor that records the end of each job.

Casts: JobsEnded from the state manager.
Effects: publishes `jobs_ended`, updates the counters of sdiag, and queues the records for JobCompType.
"""

from flurm.controller import messages as m
from flurm.controller.worker import Worker
from flurm.core.effects import JobEnded


class CompletionRecorder(Worker[m.JobsEnded, None]):
    """Counts the jobs that end, and writes their job completion records."""

    task = "job completion"

    def handle(self, message: m.JobsEnded, state: None) -> None:
        """Record each of the jobs."""
        if not isinstance(message, m.JobsEnded):
            m.reject_unknown(message)
        self.for_each(message.jobs, self._record)

    def _record(self, job: JobEnded) -> None:
        env = self.system.env
        env.published.jobs_ended[job.state] = env.published.jobs_ended.get(job.state, 0) + 1
        if job.state == "COMPLETED":
            env.counters.jobs_completed += 1
        elif job.state == "CANCELLED":
            env.counters.jobs_cancelled += 1
        else:
            env.counters.jobs_failed += 1
        env.completions.enqueue(self.cluster, job.job_id)
