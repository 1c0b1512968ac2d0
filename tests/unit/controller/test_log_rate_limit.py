"""Log rate limiting keeps untrusted clients from filling a daemon's disk."""

import pytest
import structlog

from flurm.cli.daemons.log_rate_limit import MAX_REPEATS, WINDOW_S, LogRateLimiter


def test_repeated_warnings_are_rate_limited_and_counted():
    now_s = 0.0
    limit = LogRateLimiter(lambda: now_s)
    event = {"event": "request refused", "level": "warning"}
    for _ in range(MAX_REPEATS):
        assert limit(None, "warning", event) == event
    for _ in range(3):
        with pytest.raises(structlog.DropEvent):
            limit(None, "warning", event)
    for other in ({"event": "job launched", "level": "info"}, {"event": "accept failed", "level": "warning"}):
        assert limit(None, "", other) == other
    now_s = WINDOW_S
    assert limit(None, "warning", event) == {**event, "left_out": 3}
    assert limit(None, "warning", event) == event
