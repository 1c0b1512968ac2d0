"""FLURM's own strigger: what it sends is read by the controller's side, and listed as Slurm's lists it."""

import pytest

from flurm.bridge.triggers import trigger_of
from flurm.client.errors import CommandError, Refused
from flurm.client.strigger import command as strigger
from protocol.constants import NO_VAL
from protocol.field_constants import TriggerResource, TriggerType
from protocol.messages import TriggerMessage
from tests.client.test_sbatch import Submissions


class Triggers(Submissions):
    def fetch(self, expected, msg_type, record=None, version=0):
        for number, each in enumerate(self.kept, 1):
            each.triggers[0].trigger_array_trig_id, each.triggers[0].trigger_array_user_id = number, 0
        return TriggerMessage([each.triggers[0] for each in self.kept])


def after(*lines):
    controller = Triggers()
    for line in lines:
        assert strigger.run(line.split(), lambda: controller) == 0
    return controller


def test_a_job_is_warned_ahead_of_its_time_limit():
    made = trigger_of(after("--set -j 7 -t -o -60 --flags=PERM -p /bin/sh").kept[0].triggers[0], 0)
    assert (made.resource, made.resource_id, made.kind) == (TriggerResource.JOB, "7", TriggerType.TIME)
    assert (made.offset_s, made.permanent, made.program) == (-60, True, "/bin/sh")


def test_those_of_a_node_are_listed(capsys):
    after("--set -d -p /bin/sh", "--set -nn[1-2] -D -o 30 -p /bin/sh", "--set -nn3 -u -p /bin/sh", "--get -nn1")
    assert capsys.readouterr().out.splitlines() == [
        "TRIG_ID RES_TYPE   RES_ID TYPE                                OFFSET USER     FLAGS PROGRAM",
        "      1 node            * down                                     0 root           /bin/sh",
        "      2 node       n[1-2] drained                                 30 root           /bin/sh",
    ]


def test_clearing_by_id_names_no_user_and_may_be_quiet():
    assert after("--clear -i 3").kept[0].triggers[0].trigger_array_user_id == NO_VAL
    assert strigger.run(["--clear", "-Qi3"], lambda: Submissions(Refused(3))) == 0


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("--set --get", "exactly one"),
        ("--set -p /bin/sh", "specify a trigger"),
        ("--set -d -p sh", "must start with"),
        ("--set -f -p /bin/sh", "--jobid value"),
        ("--set -d -a -p /bin/sh", "in one trigger"),
        ("--set -d -o 40000 -p /bin/sh", "between"),
        ("--clear", "--id, --jobid, or --user"),
        ("--clear --user=root -d", "not by --down"),
    ],
)
def test_what_makes_no_sense_is_refused(line, said):
    with pytest.raises(CommandError, match=said):
        after(line)
