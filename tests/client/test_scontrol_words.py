"""scontrol's --quiet, getaddrs, and other names of its keys."""

from unittest.mock import Mock

import pytest

from flurm.client.scontrol import entities, reservations
from flurm.client.scontrol.pairs import Pair
from tests.client.typed import Reader, read


@pytest.fixture(scope="module")
def reader(tmp_path_factory):
    with Reader(tmp_path_factory.mktemp("desk")) as desk:
        yield desk


@pytest.mark.parametrize("what", ["job 9999", "node zz", "partition zz", "reservation zz", "step 9999.1"])
def test_quiet_leaves_it_to_the_status_that_there_is_no_such_thing(reader, what):
    assert any(reader.ours(read(f"scontrol show {what}")).said[:2])
    assert reader.ours(read(f"scontrol -Q show {what}")).said == ("", "", 1)


def test_getaddrs_tells_where_the_daemons_of_nodes_listen(reader):
    out, error, status = reader.ours(read("scontrol getaddrs n[1-2],zz")).said
    assert (out, status) == ("n1: 127.0.0.1:17001\nn2: 127.0.0.1:17002\n", 1) and "zz" in error


def test_nodes_are_deleted_by_three_letters_as_all_else():
    controller = Mock()
    assert entities.delete(["node", "n1"], lambda: controller) == 0
    assert controller.ask.call_args.args[1].node_names == "n1"


@pytest.mark.parametrize("key", ["CPUCnt", "CPUCount"])
def test_a_reservation_counts_cpus_as_cores(key):
    assert reservations.change([Pair(key, "4")]).core_cnts == [4]
