"""What a node daemon logs is changed while it runs."""

import signal
import time

from protocol.constants import MessageType
from protocol.messages import SetDebugFlags, SetDebugLevel
from tests.node_daemon.conftest import Cluster
from tests.node_daemon.controller import PATIENCE_S
from tests.thorough import thorough_only


class GoingByItsFile(Cluster):
    def command(self, *more):
        return [word for word in super().command(*more) if word not in ("--log-level", "debug")]

    def level(self):
        return self.node.ask(MessageType.REQUEST_DAEMON_STATUS).body.slurmd_debug


@thorough_only
def test_the_level_is_set_by_scontrol_and_by_the_file_at_the_next_reconfiguration():
    cluster = GoingByItsFile()
    cluster.start()
    try:
        assert cluster.level() == 3
        assert cluster.node.code(MessageType.REQUEST_SET_DEBUG_FLAGS, SetDebugFlags(1)) == 0
        assert cluster.node.code(MessageType.REQUEST_SET_DEBUG_LEVEL, SetDebugLevel(debug_level=2)) == 0
        assert cluster.level() == 2
        cluster.config.write_text(cluster.config.read_text() + 'log_level = "debug"\n')
        cluster.process.send_signal(signal.SIGHUP)
        deadline_s = time.monotonic() + PATIENCE_S
        while "reconfigured" not in (said := cluster.log.read_text()):
            assert time.monotonic() < deadline_s, said
            time.sleep(0.02)
        assert cluster.level() == 5
    finally:
        cluster.close()
