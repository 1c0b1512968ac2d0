"""Tests of `sacct --state=pending` over a time range."""

from flurm.core.records.enums import JobState


def test_formerly_pending_job_is_listed_without_its_later_steps(harness):
    harness.run()

    def count_steps(*states):
        (job,) = harness.sacct(state_list=[str(state.value) for state in states], usage_end=harness.now_s + 1)
        return len(job.steps or ())

    assert (count_steps(JobState.PENDING), count_steps(JobState.PENDING, JobState.COMPLETED)) == (0, 1)
