"""The controller's log and record of requests from unsupported Slurm releases stay bounded."""

from structlog.testing import capture_logs

from flurm.controller.rpc.unsupported_clients import RECENT_S, UnsupportedClients


def test_release_is_logged_once_a_minute_with_the_supported_range():
    now_s = 0
    clients = UnsupportedClients(lambda: now_s)
    with capture_logs() as lines:
        for now_s in range(61):
            clients.record(0x2E00, f"host{now_s}")
    assert [(line["peer"], line.get("repeated")) for line in lines] == [("host0", None), ("host60", 59)]
    assert lines[0]["reason"] == "probably Slurm 26.11; FLURM supports Slurm 22.05 to 26.05"


def test_versions_of_no_release_share_one_log_line_and_are_not_remembered():
    clients = UnsupportedClients(lambda: 0)
    with capture_logs() as lines:
        for version in range(1000):
            clients.record(version, "login")
    assert (len(lines), clients.recent()) == (1, {})


def test_client_is_forgotten_after_an_hour():
    now_s = 0
    clients = UnsupportedClients(lambda: now_s)
    clients.record(0x2500, "login")
    assert clients.recent() == {"Slurm 21.08": "login"}
    now_s = RECENT_S
    assert clients.recent() == {}
