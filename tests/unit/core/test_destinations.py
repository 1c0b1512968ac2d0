"""The stored results of probes of a notification destination, and of deliveries to it."""

import pytest

from flurm.core import commands as c
from flurm.core.destinations import find
from flurm.core.effects import Done, Rejected
from flurm.core.records.notifications import DeliveryStatus, Destination, Secret
from tests.support.core.world import ALICE, BOB, World

PHONE = Destination("phone", "ntfy", "https://a.test", Secret({"topic": "runs"}))


@pytest.fixture
def world():
    world = World()
    assert world.do(c.AddDestination(ALICE, PHONE, now_s=1000)) == Done()
    return world


def test_only_the_owner_can_have_a_test_message_sent(world):
    assert world.do(c.ProbeDestination(ALICE, "phone", now_s=1001)) == Done()
    assert isinstance(world.do(c.ProbeDestination(BOB, "phone", now_s=1001)), Rejected)


def test_attempt_that_will_be_repeated_keeps_the_position(world):
    world.do(c.RecordDelivery(ALICE, "phone", 1000, (7, 1), now_s=1001))
    world.do(c.RecordDelivery(ALICE, "phone", 1000, None, "HTTP 500", now_s=1002))
    assert find(world.cluster, ALICE, "phone").status == DeliveryStatus(2, 1002, "HTTP 500", (7, 1))


def test_delivery_to_a_replaced_destination_is_ignored(world):
    world.do(c.RemoveDestination(ALICE, ALICE, "phone", now_s=1001))
    world.do(c.AddDestination(ALICE, PHONE, now_s=1002))
    world.do(c.RecordDelivery(ALICE, "phone", 1000, (7, 1), now_s=1003))
    assert find(world.cluster, ALICE, "phone").status == DeliveryStatus()
