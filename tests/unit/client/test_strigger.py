"""FLURM's strigger: the controller can decode its requests, and its listing matches Slurm's."""

import pytest

from flurm.bridge.triggers import trigger_from_wire
from flurm.client.errors import CommandError, RpcError
from flurm.client.strigger import command as strigger
from protocol.constants import NO_VAL
from protocol.field_constants import TriggerResource, TriggerType
from protocol.messages import TriggerMessage
from tests.support.client.fake_controllers import RecordingController


class TriggerController(RecordingController):
    """A fake controller that lists the triggers that were set on it."""

    def fetch(self, expected, msg_type, record=None, version=0):
        for trigger_id, request in enumerate(self.requests, 1):
            request.triggers[0].trigger_array_trig_id, request.triggers[0].trigger_array_user_id = trigger_id, 0
        return TriggerMessage([request.triggers[0] for request in self.requests])


def run_strigger(*lines):
    """Run strigger command lines against one fake controller and return that controller."""
    controller = TriggerController()
    for line in lines:
        assert strigger.run(line.split(), lambda: controller) == 0
    return controller


def test_time_trigger_with_negative_offset_is_decoded():
    trigger = trigger_from_wire(run_strigger("--set -j 7 -t -o -60 --flags=PERM -p /bin/sh").requests[0].triggers[0], 0)
    assert (trigger.resource, trigger.resource_id, trigger.kind) == (TriggerResource.JOB, "7", TriggerType.TIME)
    assert (trigger.offset_s, trigger.permanent, trigger.program) == (-60, True, "/bin/sh")


def test_get_filters_triggers_by_node(capsys):
    run_strigger("--set -d -p /bin/sh", "--set -nn[1-2] -D -o 30 -p /bin/sh", "--set -nn3 -u -p /bin/sh", "--get -nn1")
    assert capsys.readouterr().out.splitlines() == [
        "TRIG_ID RES_TYPE   RES_ID TYPE                                OFFSET USER     FLAGS PROGRAM",
        "      1 node            * down                                     0 root           /bin/sh",
        "      2 node       n[1-2] drained                                 30 root           /bin/sh",
    ]


def test_clear_by_id_sends_no_user_and_honours_quiet():
    assert run_strigger("--clear -i 3").requests[0].triggers[0].trigger_array_user_id == NO_VAL
    assert strigger.run(["--clear", "-Qi3"], lambda: RecordingController(RpcError(3))) == 0


@pytest.mark.parametrize(
    ("line", "message"),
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
def test_invalid_options_are_rejected(line, message):
    with pytest.raises(CommandError, match=message):
        run_strigger(line)
