"""scontrol's --quiet option, getaddrs command and key aliases."""

from unittest.mock import Mock

import pytest

from flurm.client.scontrol import entities, reservations
from flurm.client.scontrol.pairs import Pair
from tests.support.client.command_comparison import QueryHarness, parse_command_line


@pytest.fixture(scope="module")
def harness(tmp_path_factory):
    with QueryHarness(tmp_path_factory.mktemp("desk")) as query_harness:
        yield query_harness


@pytest.mark.parametrize("entity", ["job 9999", "node zz", "partition zz", "reservation zz", "step 9999.1"])
def test_quiet_reports_missing_entity_only_by_exit_status(harness, entity):
    assert any(harness.run_flurm(parse_command_line(f"scontrol show {entity}")).output[:2])
    assert harness.run_flurm(parse_command_line(f"scontrol -Q show {entity}")).output == ("", "", 1)


def test_getaddrs_prints_node_addresses(harness):
    out, error, status = harness.run_flurm(parse_command_line("scontrol getaddrs n[1-2],zz")).output
    assert (out, status) == ("n1: 127.0.0.1:17001\nn2: 127.0.0.1:17002\n", 1) and "zz" in error


def test_delete_accepts_abbreviated_nodename():
    controller = Mock()
    assert entities.delete(["node", "n1"], lambda: controller) == 0
    assert controller.request.call_args.args[1].node_names == "n1"


@pytest.mark.parametrize("key", ["CPUCnt", "CPUCount"])
def test_a_reservation_counts_cpus_as_cores(key):
    assert reservations.parse_reservation([Pair(key, "4")]).core_cnts == [4]
