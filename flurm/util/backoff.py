"""Exponential backoff between retries."""


def next_delay_s(previous_s: float, first_s: float, max_s: float) -> float:
    """Return the delay after another failure. `previous_s` is the last delay, or 0 after a success."""
    return min(2 * previous_s or first_s, max_s)
