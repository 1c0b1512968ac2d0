"""Tests of the list of sackd daemons that are notified of configuration changes."""

from flurm.bridge.sackds import MAX_SACKDS_PER_HOST, SackdTable
from protocol.messages import ConfigRequest


def test_only_latest_ports_of_a_host_are_tracked():
    sackds = SackdTable()
    sackds.register("10.0.0.1", ConfigRequest(), 5, 6818, 0)
    for port in range(1, 1000):
        sackds.register("10.0.0.2", ConfigRequest(port=port), 5, 6818, 0)
    sackds.register("10.0.0.2", ConfigRequest(port=995), 6, 6818, 0)
    versions = {sackd.address: sackd.version for sackd in sackds.list_all()}
    assert versions.pop(("10.0.0.1", 6818)) == 5
    assert versions.pop(("10.0.0.2", 995)) == 6
    assert set(versions) == {("10.0.0.2", port) for port in range(1000 - MAX_SACKDS_PER_HOST, 1000)} - {
        ("10.0.0.2", 995)
    }
