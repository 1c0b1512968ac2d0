"""Setting the system clock back delays no timer.

A preloaded library makes the time of day an hour too late until the program corrects it. The kernel then sees the same
deadlines as after a real step.
"""

import os
import shutil
import subprocess
import sys

import pytest

LIBRARY = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <time.h>
int ahead_s = 3600;
int clock_gettime(clockid_t clock, struct timespec *now) {
    int (*real)(clockid_t, struct timespec *) = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, now);
    if (clock == CLOCK_REALTIME) now->tv_sec += ahead_s;
    return result;
}
"""
PROGRAM = """
import ctypes, queue, sys, threading, time
from flurm.otp import Dispatcher, GenServer, NoReply, System
from flurm.portable import clock_steps

ended = queue.SimpleQueue()

class Receiver(GenServer):
    def handle_info(self, message, state):
        ended.put(message)
        return NoReply(state)

def wait_for_event():
    threading.Event().wait(0.3)
    ended.put("event")

def wait_for_queue():
    try:
        queue.SimpleQueue().get(timeout=0.3)
    except queue.Empty:
        ended.put("queue")

clock_steps.CHECK_INTERVAL_S = 0.05
clock_steps.guard_timed_waits()
time.sleep(0.1)
for system in (System(), Dispatcher()):
    system.send_after(0.3, type(system).__name__, system.spawn(Receiver))
for wait in (wait_for_event, wait_for_queue):
    threading.Thread(target=wait, daemon=True).start()
time.sleep(0.1)
ctypes.c_int.in_dll(ctypes.CDLL(sys.argv[1]), "ahead_s").value = 0
print(*sorted(ended.get(timeout=20) for _ in range(4)))
"""


@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("cc"), reason="needs Linux and a C compiler")
def test_timers_and_timed_waits_end_after_the_clock_is_set_back(tmp_path):
    library = tmp_path / "clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, "-xc", "-", "-ldl"], input=LIBRARY.encode(), check=True)
    environment = os.environ | {"LD_PRELOAD": str(library)}
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, library], env=environment, text=True)
    assert output.split() == ["Dispatcher", "System", "event", "queue"]
