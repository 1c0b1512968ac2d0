"""Access to the report of the files that ended jobs have left in a node's /dev/shm."""

import dataclasses

import pytest

from flurm.bridge import data_sets as handlers
from flurm.config.records import Config
from protocol.data_sets import ListLeftovers
from protocol.extensions import decode_reply
from tests.support.data_sets import DataWorld


@pytest.mark.parametrize(
    ("user", "private_data", "is_shown"), [("bob", (), True), ("bob", ("jobs",), False), ("root", ("jobs",), True)]
)
def test_private_jobs_hide_the_leftovers_from_users(user, private_data, is_shown):
    (world := DataWorld()).report("n2", leftovers="alice has 1 GiB")
    context = dataclasses.replace(world.context(user), config=Config(private_data=private_data))
    reply = decode_reply(ListLeftovers(), handlers.list_leftovers(ListLeftovers(), context)[1])
    assert reply == ({"n2": "alice has 1 GiB"} if is_shown else {})
