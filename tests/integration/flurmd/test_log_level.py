"""Tests of changing flurmd's log level at run time."""

import signal
import time

from protocol.constants import MessageType
from protocol.messages import SetDebugFlags, SetDebugLevel
from tests.support.flurmd.cluster import FlurmdCluster
from tests.support.flurmd.fake_controller import TIMEOUT_S
from tests.thorough import thorough_only


class ConfigLogLevelCluster(FlurmdCluster):
    """A cluster whose flurmd takes its log level from the configuration file, not the command line."""

    def command(self, *extra_args):
        return [arg for arg in super().command(*extra_args) if arg not in ("--log-level", "debug")]

    def level(self):
        return self.node.call(MessageType.REQUEST_DAEMON_STATUS).body.slurmd_debug


@thorough_only
def test_log_level_follows_scontrol_and_then_reconfigure():
    cluster = ConfigLogLevelCluster()
    cluster.start()
    try:
        assert cluster.level() == 3
        assert cluster.node.call_rc(MessageType.REQUEST_SET_DEBUG_FLAGS, SetDebugFlags(1)) == 0
        assert cluster.node.call_rc(MessageType.REQUEST_SET_DEBUG_LEVEL, SetDebugLevel(debug_level=2)) == 0
        assert cluster.level() == 2
        cluster.config.write_text(cluster.config.read_text() + 'log_level = "debug"\n')
        cluster.process.send_signal(signal.SIGHUP)
        deadline_s = time.monotonic() + TIMEOUT_S
        while "reconfigured" not in (log_text := cluster.log.read_text()):
            assert time.monotonic() < deadline_s, log_text
            time.sleep(0.02)
        assert cluster.level() == 5
    finally:
        cluster.close()
