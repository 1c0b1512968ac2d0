"""Notifications on a joined cluster without a shared file system, received by a mock on the controller's loopback."""

import json

from tests.support.controller import notification_services
from tests.support.controller.notification_services import PATHS, TOKEN
from tests.support.hosts.lab import Lab
from tests.support.hosts.network import TIMEOUT_S, Network, needs_hosts
from tests.support.transcripts import ROOT
from tests.support.waiting import wait_until
from tests.thorough import thorough_only

pytestmark = [thorough_only, needs_hosts]
ORIGIN = "http://127.0.0.1:8099"


def test_user_is_told_how_a_job_failed_with_output_that_only_the_node_has():
    with Network(has_slurm=False) as network:
        lab = Lab(network)
        ctl, node = lab.controller, lab.add_node("node1", cpus=2, memory_mib=2000)
        ctl.spawn(f"PYTHONPATH={ROOT} python -m {notification_services.__name__} 8099", "/run/received")
        node.check("mkdir -m 1777 /var/lib/scratch; (umask 077; echo private > /var/lib/scratch/root-only)")

        def wait_for_texts(count):
            wait_until(lambda: ctl.path("/run/received").read_text().count("\n") >= count, TIMEOUT_S)
            bodies = map(json.loads, ctl.path("/run/received").read_text().splitlines())
            return ["\n".join(block["text"]["text"] for block in body["attachments"][0]["blocks"]) for body in bodies]

        add = f"echo {ORIGIN}{PATHS['slack']} | flurm notify add slack"
        allow = ctl.run(add, "alice").stderr.split("`")[1]
        assert allow == f"flurm config set notify_allow 'slack={ORIGIN}'" and ctl.run(allow, "alice").exit
        ctl.check(allow)
        node.check(add, "alice")
        assert ctl.check("flurm notify test", "alice") == "slack: sent\n"
        assert "no notification destinations" in ctl.check("flurm notify list", "bob")
        assert "only an administrator" in ctl.run("flurm notify remove --user alice slack", "bob").stderr

        ctl.check(r"printf '#!/bin/sh\nseq 300000\necho CUDA out of memory\nexit 3\n' > train.sh", "alice")
        ctl.check("flurm submit -w node1 -o /var/lib/scratch/out --notify train.sh", "alice")
        _, started, failed = wait_for_texts(3)
        assert started.startswith("Job 1 (train.sh) started\nIt runs on node1")
        assert failed.startswith("Job 1 (train.sh) failed\nIt exited with code 3")
        assert failed.endswith("300000\nCUDA out of memory\n```") and not ctl.path("/var/lib/scratch/out").exists()

        options = "-w node1 -D /var/lib/scratch -o link --notify=slack --notify-on=end"
        ctl.check(f"flurm submit {options} ln -sf root-only link", "alice")
        assert "private" not in (text := wait_for_texts(4)[-1]) and "cannot be read" in text

        listing = ctl.check("flurm notify list", "alice")
        assert ORIGIN in listing and " sent " in listing
        assert TOKEN not in listing + ctl.check("cat /var/log/flurm/*.log; flurm audit; flurm config show")
        ctl.check("flurm notify remove slack", "alice")
