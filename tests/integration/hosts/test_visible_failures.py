"""An ordinary user of a joined cluster learns from `flurm status` and `flurm why` what is wrong with a node."""

from collections.abc import Iterator

import pytest

from tests.support.hosts.network import TIMEOUT_S, Host, Network, needs_hosts
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]


@pytest.fixture
def hosts() -> Iterator[tuple[Host, Host]]:
    with Network() as network:
        controller, node = network.add("ctl1"), network.add("node1")
        node.check(controller.init().node)
        yield controller, node


def wait_for_output(host: Host, command: str, text: str, user: str = "alice") -> str:
    wait_until(lambda: text in host.check(command, user), TIMEOUT_S)
    return host.check(command, user)


def test_epilog_that_hangs_and_then_fails(hosts):
    controller, node = hosts
    node.check(
        "printf '#!/bin/sh\nuntil [ -e /run/go ]; do sleep 0.1; done; exit 1' > /etc/epilog; chmod +x /etc/epilog"
    )
    controller.check("flurm config set Epilog=/etc/epilog")
    wait_for_output(node, "flurm status", "revision 2", "root")
    node.check("flurm submit --exclusive true; flurm submit true", "alice")
    assert "Epilog" in wait_for_output(node, "flurm why 1", "still COMPLETING: node1 has not finished cleaning up")
    assert "Epilog" in wait_for_output(node, "flurm why 2", "; node1 has not finished cleaning up")

    node.check("touch /run/go")
    for host, user in ((node, "alice"), (controller, "alice"), (controller, "root")):
        output = wait_for_output(host, "flurm status", "drained     node node1: Epilog error\n", user)
        print(output)
        assert "healthy" not in output
    controller.check("flurm stop; flurm start")
    assert controller.check("grep -c 'node1.*Epilog error.*node drained' /var/log/flurm/flurm.log") == "1\n"


def test_user_without_an_account(hosts):
    controller, _ = hosts
    for host in hosts:
        host.check("sed -i /^bob:/d /etc/passwd /etc/group")
    wait_for_output(controller, "flurm submit true 2>&1 || true", "uid 1002 has no account on", "bob")
