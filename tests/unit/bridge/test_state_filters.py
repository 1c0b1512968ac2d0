"""A listing of jobs in some states, as `flurm.jobs(state=...)` requests it."""

from itertools import combinations

import pytest

from flurm.slurm.state_names import format_job_state
from protocol import messages as wire
from protocol import state_filters
from protocol.codec import decode_body
from protocol.constants import JobState, JobStateFlag, MessageType, ShowFlag
from protocol.versions import NEWEST
from tests.support.core.shared_lab import SharedLab
from tests.support.core.world import ALICE, BOB


def test_filter_selects_every_job_that_shows_one_of_its_states():
    flags = 0, JobStateFlag.COMPLETING, JobStateFlag.CONFIGURING
    named, states = [*JobState, *flags[1:]], [base | flag for base in JobState for flag in flags]
    for wanted in (*combinations(named, 1), *combinations(named, 2)):
        shown = [state for state in states if format_job_state(state) in map(format_job_state, wanted)]
        assert all(state_filters.is_listed(state_filters.flags_for(wanted), state) for state in shown)


@pytest.mark.parametrize(
    ("states", "expected"),
    [([JobState.RUNNING], [2]), ([JobState.FAILED, JobState.TIMEOUT], [1]), ([0, 1], [2, 3]), ([], [1, 2, 3])],
)
def test_controller_lists_only_the_jobs_in_the_requested_states(states, expected):
    lab = SharedLab()
    failed, _ = lab.sbatch(ALICE), lab.sbatch(BOB)
    lab.cycle()
    lab.end(failed, 256)
    lab.finish_epilogs(failed)
    lab.sbatch(ALICE)
    request = wire.JobInfoRequest(show_flags=ShowFlag.ALL | state_filters.flags_for(states))
    msg_type, body = lab.send(MessageType.REQUEST_JOB_INFO, request, ALICE)
    assert [job.step_id.job_id for job in decode_body(msg_type, bytes(body), NEWEST).jobs] == expected
