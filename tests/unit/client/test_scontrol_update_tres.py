"""`scontrol update` of a job's GPU and other TRES requests."""

import pytest

from flurm.client.errors import CommandError
from tests.support.client.fake_controllers import sent_by_scontrol


@pytest.mark.parametrize(
    ("arg", "fields"),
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
def test_tres_update_is_sent(arg, fields):
    sent = sent_by_scontrol(f"update job=7 {arg}")
    assert {name: getattr(sent, name) for name in fields} == fields


@pytest.mark.parametrize("arg", ["TresPerTask=cpu=x", "TresBind=gpu:x", "TresFreq=low", "MemPerTres=gpu:x", "mem=4G"])
def test_invalid_tres_update_is_rejected(arg):
    with pytest.raises(CommandError, match=r"^scontrol: error: Invalid"):
        sent_by_scontrol(f"update job=7 {arg}")
