"""sacct --state=pending over a span of time."""

from flurm.core.records.enums import JobState


def test_a_job_that_has_waited_then_is_listed_without_the_steps_that_it_had_later(ledger):
    ledger.run()

    def steps(*states):
        (job,) = ledger.sacct(state_list=[str(each.value) for each in states], usage_end=ledger.now_s + 1)
        return len(job.steps or ())

    assert (steps(JobState.PENDING), steps(JobState.PENDING, JobState.COMPLETED)) == (0, 1)
