"""A measure of cost for scalability tests that does not depend on the speed of the machine."""

import gc
import sys
from itertools import count


def count_calls(work):
    """Run `work` and count its profiler events (Python and C calls and returns) as a measure of cost.

    Garbage collection is disabled, because finalizers of other tests' objects would add to the count.
    """
    calls, previous_profiler = count(), sys.getprofile()
    gc.disable()
    sys.setprofile(lambda *_: next(calls))
    try:
        work()
    finally:
        sys.setprofile(previous_profiler)
        gc.enable()
    return next(calls)
