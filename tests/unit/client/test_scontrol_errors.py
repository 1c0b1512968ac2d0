"""scontrol prints the controller's explanation when a request is rejected."""

import pytest

from flurm.client.errors import CommandError, RpcError
from flurm.client.scontrol import entities
from protocol.errno import Errno


class RejectingController:
    def __init__(self, text):
        self.text = text

    def request(self, *request):
        raise RpcError(Errno.ESLURM_ACCESS_DENIED, self.text)


@pytest.mark.parametrize(
    ("verb", "args"),
    [
        (entities.update, "nodename=n1 state=resume"),
        (entities.update, "partition=p maxtime=1"),
        (entities.update, "reservation=r duration=1"),
        (entities.create, "partition=p nodes=n1"),
        (entities.delete, "partition=p"),
        (entities.delete, "reservation=r"),
    ],
)
def test_controller_message_precedes_standard_error(verb, args):
    def error_message(text):
        with pytest.raises(CommandError) as refusal:
            verb(args.split(), lambda: RejectingController(text))
        return str(refusal.value)

    assert error_message("this is why") == f"scontrol: error: this is why\n{error_message(None)}"
