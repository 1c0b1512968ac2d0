import time

PATIENCE_S = 100


def until(holds):
    """What it gives once that is true."""
    give_up_s = time.monotonic() + PATIENCE_S
    while not (found := holds()):
        assert time.monotonic() < give_up_s, "it has not come to be"
        time.sleep(0.03)
    return found
