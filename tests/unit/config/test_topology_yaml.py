"""Tests of reading topology.yaml."""

import pytest

from flurm.cli.daemons.configless import ConfiglessCache
from flurm.config import ConfigError, load_configless_files, topology_yaml
from flurm.config.topology import node_topology_env
from protocol.messages.config import ConfigFile, ConfigResponse
from protocol.versions import Version
from tests.support.config.topologies import TOPOLOGY_YAML as CLEAN
from tests.support.config.topologies import load_site


def test_default_topology_comes_first_and_topology_conf_is_ignored(tmp_path):
    (tmp_path / "topology.conf").write_text("nonsense")
    topologies = load_site(tmp_path, "TopologyPlugin=topology/tree").topologies
    assert [(item.name, item.kind, item.block_sizes) for item in topologies] == [
        ("fabric", "tree", ()),
        ("any", "flat", ()),
        ("racks", "block", (2, 4)),
    ]


def test_default_block_sizes_double_until_they_cover_all_blocks(tmp_path):
    assert load_site(tmp_path, topology=CLEAN.replace("[2, 4]", "")).topologies[2].block_sizes == (2, 4, 8)


SAVED = {
    "crlf": CLEAN.replace("\n", "\r\n"),
    "bom": CLEAN.encode("utf-8-sig"),
    "comments": ("# Zürich\n---\n" + CLEAN.replace("\n", "  # note\n\n")).encode("latin-1"),
    "node list": CLEAN.replace("n1,n3", "[n1, n3]"),
    "alias": CLEAN.replace("flat: true", "flat: &on Yes").replace("default: true", "default: *on"),
}


@pytest.mark.parametrize("text", SAVED.values(), ids=SAVED)
def test_file_as_people_save_it_equals_the_clean_one(tmp_path, text):
    assert load_site(tmp_path, topology=text) == load_site(tmp_path)


@pytest.mark.parametrize(
    ("old", "new", "line", "message"),
    [
        ("  tree:", "\ttree:", 5, "invalid YAML"),
        ("root", "ro\0t", 7, "non-printable"),
        ("flat: true", "flat: false", 1, "found none"),
        ("default: true", "default: maybe", 4, "true or false"),
        ("s[1-2]", "s[1-3]", 8, "s3 is not defined"),
        ("s[1-2]", "root", 8, "cycle"),
        ("n[3-4]", "n[3-", 12, "n[3-"),
        ("- switch: s2", "  switch: s2", 11, "repeated"),
        ("racks", "any", 13, "more than once"),
        ("[2, 4]", "[2, 6]", 15, "power of two"),
        ("[2, 4]", "[0]", 15, "positive"),
        ("[2, 4]", "&loop [*loop]", 15, "single value"),
        (": any", ":\xa0any", 2, "no-break space in line 1"),
        ("spare", "b1", 21, "more than once"),
        ("block: spare", "<<: {block: x}", 21, "merge keys"),
        pytest.param("[2, 4]", "[" * 100, 15, "nested", id="deep"),
        pytest.param("n1,n3", f"[&n {'n' * 50_000}{', *n' * 100}]", 18, "aliases expand", id="aliases"),
        pytest.param(CLEAN, "# nothing\n", 1, "at least one", id="empty"),
    ],
)
def test_wrong_file_is_rejected_with_its_line(tmp_path, old, new, line, message):
    with pytest.raises(ConfigError) as error:
        load_site(tmp_path, topology=CLEAN.replace(old, new))
    assert f"topology.yaml:{line}: " in str(error.value) and message in str(error.value)


def test_node_in_two_blocks_causes_a_warning(tmp_path):
    warnings = load_site(tmp_path, topology=CLEAN.replace("n2,n4", "n[2-4]")).warnings
    assert "also in an earlier block: n3" in "\n".join(warnings)


def test_file_size_is_limited(tmp_path):
    with pytest.raises(ConfigError, match="at most 4 MiB"):
        load_site(tmp_path, topology=CLEAN + "#" * topology_yaml.MAX_BYTES)


@pytest.mark.parametrize(
    ("new", "warning"),
    [
        ("ring: {rings: [{ring: r, nodes: n1}]}", ":1: FLURM does not support ring"),
        ("torus3d: {toruses: [{name: t}]}", ":1: FLURM does not support torus3d"),
        ("flat: {alpha_step_rank: true}", ":2: FLURM ignores alpha_step_rank"),
        ("flat: true\n  cluster_defualt: true", ":3: cluster_defualt: unknown key, ignored; did you mean cluster_d"),
    ],
)
def test_ignored_parts_are_named(tmp_path, new, warning):
    assert warning in "\n".join(load_site(tmp_path, topology=CLEAN.replace("flat: true", new)).warnings)


@pytest.mark.parametrize("line", ["PartitionName=p Topology=rack", "NodeName=x Topology=racks:b9"])
def test_invalid_reference_is_an_error_only_with_a_topology_yaml(tmp_path, line):
    assert "slurm.conf:5: Topology" in "\n".join(load_site(tmp_path, line, topology=None).warnings)
    with pytest.raises(ConfigError, match=r"slurm\.conf:5: Topology"):
        load_site(tmp_path, line)


def test_configless_node_deletes_only_the_files_marked_as_absent(tmp_path):
    cache, names = ConfiglessCache("", tmp_path), ("slurm.conf", "gres.conf", "prolog")
    cache.store_pushed(ConfigResponse([ConfigFile(exists=True, file_name=name, file_content="") for name in names]))
    cache.store_pushed(ConfigResponse([ConfigFile(exists=False, file_name=name) for name in ("gres.conf", "oci.conf")]))
    assert {path.name for path in tmp_path.iterdir()} == {"slurm.conf", "prolog"}


def test_configless_node_drops_a_file_that_the_controller_no_longer_has(tmp_path):
    load_site(tmp_path)
    ConfiglessCache("", tmp_path).store_pushed(ConfigResponse([]))
    assert not (tmp_path / "topology.yaml").exists()


@pytest.mark.keys("NodeName.Topology")
def test_topology_address_follows_the_default_topology_and_the_nodes_setting(tmp_path):
    config = load_site(tmp_path, "NodeName=x Topology=fabric:s2")
    cases = ("n1", None), ("x", None), ("new", "fabric:root:s7")
    addresses = [node_topology_env(config, *case)["SLURM_TOPOLOGY_ADDR"] for case in cases]
    assert addresses == ["root.s1.n1", "root.s2.x", "root.s7.new"]


@pytest.mark.parametrize("for_client", [False, True])
def test_configless_mode_serves_the_file_in_flurmds_protocol_version(tmp_path, for_client):
    files = load_configless_files(load_site(tmp_path, "SlurmctldParameters=enable_configless"))
    assert CLEAN in [file.text for file in files.for_version(Version.V24_11, for_client=for_client)]
