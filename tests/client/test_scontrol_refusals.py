"""What the controller says about a refusal reaches who has typed the command."""

import pytest

from flurm.client.errors import CommandError, Refused
from flurm.client.scontrol import entities
from protocol.errno import Errno


class Refusing:
    def __init__(self, text):
        self.text = text

    def ask(self, *request):
        raise Refused(Errno.ESLURM_ACCESS_DENIED, self.text)


@pytest.mark.parametrize(
    ("verb", "words"),
    [
        (entities.update, "nodename=n1 state=resume"),
        (entities.update, "partition=p maxtime=1"),
        (entities.update, "reservation=r duration=1"),
        (entities.create, "partition=p nodes=n1"),
        (entities.delete, "partition=p"),
        (entities.delete, "reservation=r"),
    ],
)
def test_the_controllers_own_words_come_before_the_usual_ones(verb, words):
    def said(text):
        with pytest.raises(CommandError) as refusal:
            verb(words.split(), lambda: Refusing(text))
        return str(refusal.value)

    assert said("this is why") == f"scontrol: error: this is why\n{said(None)}"
