"""Tests that the supervision tree lists helper threads under the process that started them."""

import threading

import pytest

from flurm.otp import Child, GenServer, NoReply, Ok, Supervisor, System
from flurm.otp.runtime.threads import KILLED_THREAD_PURPOSE
from flurm.util.threads import background_thread, create_thread_pool
from tests.support.waiting import wait_until


class ThreadOwner(GenServer):
    """A server that starts a helper thread, a nested helper thread and a pool of two threads."""

    def init(self, args):
        gate = args["gate"]
        self.system.beside(lambda: (background_thread("peels", gate.wait).start(), gate.wait()), "washes up")
        executor = create_thread_pool("chops", 2)
        for _ in range(2):
            executor.submit(gate.wait)
        return Ok(gate)

    def handle_cast(self, message, gate):
        gate.wait()
        return NoReply(gate)


@pytest.fixture
def owner_system():
    """Run a system with one `ThreadOwner`, named `cook`."""
    gate, system, before = threading.Event(), System(), set(threading.enumerate())
    system.start(Supervisor(children=(Child("cook", ThreadOwner, {"gate": gate}),)), "kitchen")
    yield system
    gate.set()
    system.stop()
    # The next test would otherwise count that thread as orphaned. It may not have started yet, so it cannot be joined.
    wait_until(lambda: not any("peels" in thread.name for thread in set(threading.enumerate()) - before))


def threads_of(system, name):
    """Return the thread counts that the tree lists under the named child and under the root."""
    (root,) = system.tree()
    return next(row["threads"] for row in root["children"] if row["id"] == name), root["threads"]


def test_process_owns_direct_and_nested_helper_threads(owner_system):
    assert wait_until(lambda: threads_of(owner_system, "cook")[0] == {"washes up": 1, "peels": 1, "chops": 2})


def test_orphaned_threads_are_listed_under_root(owner_system):
    assert wait_until(lambda: "peels" in threads_of(owner_system, "cook")[0])
    owner_system.terminate_child("kitchen", "cook")
    assert threads_of(owner_system, "cook")[1]["cook: peels"] == 1


def test_process_killed_in_handler_is_listed_as_ghost(owner_system):
    owner_system.cast("cook", "a dish that takes long")
    assert wait_until(lambda: owner_system.find("cook").mailbox == 0)
    owner_system.kill("cook")
    assert wait_until(lambda: threads_of(owner_system, "cook")[0].get(KILLED_THREAD_PURPOSE) == 1)
