"""Threads that are no processes stand in the tree below whoever began them."""

import threading

import pytest

from flurm.otp import Child, GenServer, NoReply, Ok, Supervisor, System
from flurm.otp.runtime.threads import GHOST
from flurm.threads import helper, pool


class Cook(GenServer):
    """Has helpers: one that has one itself, and a pool of two."""

    def init(self, args):
        gate = args["gate"]
        self.system.beside(lambda: (helper("peels", gate.wait).start(), gate.wait()), "washes up")
        chops = pool("chops", 2)
        for _ in range(2):
            chops.submit(gate.wait)
        return Ok(gate)

    def handle_cast(self, message, gate):
        gate.wait()
        return NoReply(gate)


@pytest.fixture
def kitchen():
    gate, system, before = threading.Event(), System(), set(threading.enumerate())
    system.start(Supervisor(children=(Child("cook", Cook, {"gate": gate}),)), "kitchen")
    yield system
    gate.set()
    system.stop()
    for thread in set(threading.enumerate()) - before:
        if "peels" in thread.name:  # the next test would count it as left behind
            thread.join()


def threads_of(system, name):
    """What the tree says that helps a child, and what belongs to nobody in it."""
    (root,) = system.tree()
    return next(row["threads"] for row in root["children"] if row["id"] == name), root["threads"]


def until(holds):
    ended = threading.Event()
    for _ in range(1000):
        if holds():
            return True
        ended.wait(0.01)
    return False


def test_a_process_has_what_it_began_and_what_that_began(kitchen):
    assert until(lambda: threads_of(kitchen, "cook")[0] == {"washes up": 1, "peels": 1, "chops": 2})


def test_what_a_process_left_behind_stands_below_the_root(kitchen):
    assert until(lambda: "peels" in threads_of(kitchen, "cook")[0])
    kitchen.terminate_child("kitchen", "cook")
    assert threads_of(kitchen, "cook")[1]["cook: peels"] == 1


def test_a_process_that_was_killed_at_work_is_still_seen(kitchen):
    kitchen.cast("cook", "a dish that takes long")
    assert until(lambda: kitchen.find("cook").mailbox == 0)
    kitchen.kill("cook")
    assert until(lambda: threads_of(kitchen, "cook")[0].get(GHOST) == 1)
