"""What Slurm has learnt after 22.05 is sent in a version that can say it."""

import pytest

from flurm.client.any_release import _as_of, _first_for
from flurm.client.scontrol.pairs import Pair
from flurm.client.scontrol.reservations import change
from protocol.constants import ReservationFlag
from protocol.messages import JobDescriptionList
from protocol.versions import Version
from tests.client.test_habits import submitted


@pytest.mark.parametrize(("word", "value"), [("--oom-kill-step", 1), ("--oom-kill-step=0", 0)])
def test_a_job_says_whether_a_step_ends_with_a_task_that_is_out_of_memory(word, value):
    job = submitted(word, "--wrap=true")
    assert job.oom_kill_step == value and f"SLURM_OOM_KILL_STEP={value}" in job.environment
    assert _first_for(job) == _first_for(JobDescriptionList([job])) == Version.V24_11


def test_the_parts_of_a_job_are_spelt_for_a_newer_release_too():
    parts = JobDescriptionList([submitted("--gres=gpu:1", "--wrap=true")])
    assert _as_of(Version.V24_11, parts).job_req_list[0].tres_per_node == "gres/gpu:1"


@pytest.mark.parametrize("cards", ["gres/gpu:a100=2", "gres/gpu:a100:2"])
def test_cards_are_reserved_on_each_of_so_many_nodes(cards):
    asked = change([Pair("NodeCnt", "3"), Pair("TRESPerNode", cards)])
    sent = _as_of(_first_for(asked), asked)
    assert (sent.node_cnt, sent.tres_str, sent.flags) == (3, "gres/gpu:a100=2", ReservationFlag.TRES_PER_NODE)


def test_cards_are_reserved_in_all():
    assert change([Pair("TRES", "gres/gpu=4,node=2")]).tres_str == "gres/gpu=4"
