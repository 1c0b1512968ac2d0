"""Reading and applying a configuration takes work in proportion to its nodes, however they are written."""

import pytest

from flurm.bridge import configure
from flurm.config import ConfigError, Machine, load
from flurm.core.apply import apply
from flurm.core.records.cluster import Cluster
from protocol import hostlist
from tests.core.test_many_jobs import calls_of


def loaded(folder, slurm_conf="", toml=""):
    (folder / "slurm.conf").write_text(f"ClusterName=c\nSlurmctldHost=ctl\n{slurm_conf}")
    own = 'slurm_conf = "slurm.conf"' if slurm_conf else ""
    (folder / "flurm.toml").write_text(f'[flurm]\nmunge_socket = "m"\n{own}\n{toml}')
    return load(folder / "flurm.toml", machine=Machine(hostname="ctl"))


@pytest.mark.parametrize(
    "written",
    [
        {"slurm_conf": "NodeName=n[1-200] NodeAddr=10.0.0.[1-200]\nPartitionName=p Nodes=ALL\n"},
        {"toml": '[[flurm.nodes]]\nname = "n[1-200]"\naddress = "10.0.0.[1-200]"\n'},
    ],
)
def test_a_list_of_addresses_is_spelled_out_once_and_not_for_each_node(tmp_path, monkeypatch, written):
    read = []
    monkeypatch.setattr("flurm.config.from_slurm.expand", lambda text: read.append(text) or hostlist.expand(text))
    assert loaded(tmp_path, **written).nodes[-1].address == "10.0.0.200"
    assert read.count("10.0.0.[1-200]") == 1


def test_too_few_addresses_are_told_with_their_place_in_the_file(tmp_path):
    with pytest.raises(ConfigError, match=r"flurm\.toml.*expected 1 or 3 values .* in address"):
        loaded(tmp_path, toml='[[flurm.nodes]]\nname = "n[1-3]"\naddress = "10.0.0.[1-2]"\n')


def test_a_partition_for_each_rack_costs_no_look_at_all_nodes_for_each(tmp_path):
    def work(racks):
        rack = "NodeName=r{0}n[1-10] Feature=r{0}\nNodeSet=s{0} Feature=r{0}\nPartitionName=p{0} Nodes=s{0}\n"
        config = loaded(tmp_path, "".join(map(rack.format, range(racks))))
        command = configure.command(config, now_s=1, keep_changes=False)
        return calls_of(lambda: apply(Cluster(machine_version=2), command))

    assert work(40) < 2.2 * work(20)
