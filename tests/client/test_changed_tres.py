"""`scontrol update` of what a job asks of cards."""

import pytest

from flurm.client.errors import CommandError
from tests.client.test_newer_options import sent_by_scontrol


@pytest.mark.parametrize(
    ("word", "fields"),
    [
        ("TresPerTask=gres/gpu=1", {"tres_per_task": "gres:gpu:1"}),
        ("TresPerTask=cpu=2,gres:gpu:a:1", {"tres_per_task": "gres:gpu:a:1", "cpus_per_task": 2}),
        ("TresPerTask=", {"tres_per_task": ""}),
        ("TresPerSocket=gpu:1", {"tres_per_socket": "gres:gpu:1"}),
        ("CpusPerTres=gres/gpu:2", {"cpus_per_tres": "gres:gpu:2"}),
        ("MemPerTres=gres/gpu:2G", {"mem_per_tres": "gres:gpu:2048"}),
        ("TresBind=gres/gpu:closest", {"tres_bind": "gpu:closest"}),
        ("TresFreq=gpu:low", {"tres_freq": "gpu:low"}),
        ("cpus=2", {"cpus_per_task": 2}),
    ],
)
def test_it_is_sent(word, fields):
    sent = sent_by_scontrol(f"update job=7 {word}")
    assert {name: getattr(sent, name) for name in fields} == fields


@pytest.mark.parametrize("word", ["TresPerTask=cpu=x", "TresBind=gpu:x", "TresFreq=low", "MemPerTres=gpu:x", "mem=4G"])
def test_a_slip_is_refused(word):
    with pytest.raises(CommandError, match=r"^scontrol: error: Invalid"):
        sent_by_scontrol(f"update job=7 {word}")
