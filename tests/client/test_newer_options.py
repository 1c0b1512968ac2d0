"""What Slurm has learnt after 22.05 is sent in a version that can say it."""

import pytest

from flurm.client.any_release import _as_of, _first_for
from flurm.client.errors import CommandError
from flurm.client.sbatch.options import settled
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


@pytest.mark.parametrize(("listed", "least", "most"), [("1,2,4", 1, 4), ("2-9:2", 2, 8), ("8,2-3", 2, 8)])
def test_a_job_lists_the_numbers_of_nodes_that_it_can_use(listed, least, most):
    job = submitted(f"-N{listed}", "--wrap=true")
    assert (job.min_nodes, job.max_nodes, job.job_size_str, _first_for(job)) == (least, most, listed, Version.V23_11)


@pytest.mark.parametrize(
    ("word", "said"),
    [("-N1,,2", "not a valid node count"), ("-N4-2:1", "not a valid node count"), ("-N1-4:0", "not a valid node count"),
     ("-N0,1", "not a valid node count"), ("--tres-bind=gres/nic:closest", "gres/gpu:HOW alone"),
     ("--tres-bind=gres/gpu:none+gres/nic:none", "gres/gpu:HOW alone")],
)  # fmt: skip
def test_what_these_commands_cannot_send_is_refused(word, said):
    with pytest.raises(CommandError, match=said):
        submitted(word, "--wrap=true")


@pytest.mark.parametrize(("how", "sent"), [("closest", "closest"), ("verbose,map:1,0", "verbose,map_gpu:1,0")])
def test_cards_are_bound_in_the_newer_words(how, sent):
    job = submitted("--gres=gpu:2", f"--tres-bind=gres/gpu:{how}", "--wrap=true")
    assert job.tres_bind == f"gpu:{sent}" and f"SLURM_GPU_BIND={sent}" in job.environment


@pytest.mark.parametrize(
    ("script", "typed"),
    [({"nodes": "1,2,4"}, {"nodes": "3"}), ({"tres_per_task": "cpu=4"}, {"cpus_per_task": "2"}),
     ({"tres_bind": "gres/gpu:closest"}, {"gpu_bind": "none"})],
)  # fmt: skip
def test_what_is_typed_goes_before_the_newer_words_of_a_script(script, typed):
    assert settled(script, typed) == typed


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
