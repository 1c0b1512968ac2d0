"""The cluster's names in /etc/hosts: what is added, what is refused, and that removal restores every byte."""

import pytest

from flurm.app import etc_hosts, host_changes, host_names
from flurm.app.etc_hosts import add_hosts, remove_hosts
from flurm.app.host_changes import HostChanges
from flurm.bridge.host_addresses import AddressTable, HostAddress, current_table
from flurm.config import load
from flurm.config.managed.cache import ClusterConfig
from flurm.config.records import ControllerAddress
from tests.support.sched.builders import cluster_of, make_node

DEBIAN = "127.0.0.1\tlocalhost\n127.0.1.1\tnode1.localdomain node1\n10.9.9.9 nas # storage\n::1 ip6-localhost\n"
HOSTS = (HostAddress("ctl", "10.0.0.1"), HostAddress("node1", "10.0.0.11"), HostAddress("node2", "10.0.0.12", "box"))


def add(text, hosts=HOSTS):
    return add_hosts(text, "lab", hosts, ["node1"], "10.0.0.11")


def resolve(text, name):
    """Return the addresses that the C library would find for a name."""
    rows = (line.partition("#")[0].lower().split() for line in text.split("\n"))
    return [row[0] for row in rows if name.lower() in row[1:] and row[0].isascii()]


@pytest.mark.parametrize(
    "text",
    [
        DEBIAN,
        DEBIAN.rstrip(),
        DEBIAN.replace("\n", "\r\n"),
        "",
        "\n\n",
        "127.0.0.1 localhost NODE1 # me\n::1 node1\n",
        "\xef\xbb\xbf127.0.1.1 node1\n",
        "  127.0.1.1 node1  \n# caf\xe9\xa0\x85\n#127.0.1.1 node1\n",
        "10.1.1.1 other # flurm another-cluster\n",
    ],
)
def test_names_resolve_and_removal_restores_the_file(text):
    added = add(text)
    assert [resolve(added, name) for name in ("ctl", "node1", "node2", "box")] == [
        ["10.0.0.1"], ["10.0.0.11"], ["10.0.0.12"], ["10.0.0.12"],
    ]  # fmt: skip
    assert resolve(added, "localhost") == resolve(text, "localhost")
    assert add(added) == added
    assert remove_hosts(added, "lab") == text


@pytest.mark.parametrize(
    "name",
    ["localhost", "LocalHost", "ip6-loopback", "pypi.org", "pypi.", "nas", "ctl", "NODE1", "_gateway", "wpad", "1234",
     "a b", "a\n6.6.6.6 pypi", "a\n", "a#", "\u212a", ""],
)  # fmt: skip
def test_node_cannot_claim_a_name_that_is_not_its_to_take(name):
    claims = HostAddress(name, "10.6.6.6"), HostAddress("localhost", "10.6.6.6", name)
    assert add(DEBIAN, (*HOSTS, *claims)) == add(DEBIAN)


@pytest.mark.parametrize(
    "address", ["127.0.0.1", "::ffff:127.0.0.1", "0.0.0.0", "host.org", "fe80::1%a\n6.6.6.6 b", ""]
)
def test_node_without_a_usable_address_is_left_out(address):
    assert add(DEBIAN, (*HOSTS, HostAddress("new", address))) == add(DEBIAN)


def test_node_cannot_take_the_name_of_a_host_without_a_cluster_address():
    assert add_hosts("", "lab", [HostAddress("login", "10.6.6.6")], ["login"], None) == ""


def test_edits_of_the_administrator_survive_removal():
    edited = add(DEBIAN).replace("node1.localdomain #", "node1.localdomain extra #") + "10.8.8.8 late\n"
    restored = remove_hosts(edited, "lab")
    assert (resolve(restored, "extra"), resolve(restored, "late"), "flurm" in restored) == (
        ["127.0.1.1"], ["10.8.8.8"], False,
    )  # fmt: skip


def test_writing_keeps_a_link_and_the_mode(tmp_path):
    (target := tmp_path / "target").write_bytes(b"caf\xe9\r\n")
    target.chmod(0o664)
    (link := tmp_path / "hosts").symlink_to(target)
    etc_hosts.write(link, etc_hosts.read(link) + "x")
    assert (link.is_symlink(), target.read_bytes(), target.stat().st_mode & 0o777) == (True, b"caf\xe9\r\nx", 0o664)


@pytest.fixture
def names(tmp_path, monkeypatch):
    monkeypatch.setattr(host_names, "HOSTS_FILE", tmp_path / "hosts")
    host_changes.write(str(tmp_path), HostChanges(is_enabled=True))
    cluster = ClusterConfig(controllers=(ControllerAddress("10.0.0.1", 6817, "ctl", 6816),))
    return host_names.HostNames(
        load(None, overrides={"host_role": "login", "state_dir": str(tmp_path)}, cluster=cluster)
    )


def test_table_is_fetched_only_when_its_digest_changes(names, tmp_path):
    tables = [AddressTable("one", HOSTS), AddressTable("two", HOSTS[:2])]
    for digest in ("one", "one", "", "two", "two"):
        names.follow(digest, lambda: tables.pop(0))
    text = (tmp_path / "hosts").read_text()
    assert (resolve(text, "node1"), resolve(text, "node2")) == (["10.0.0.11"], [])


def test_job_corrects_its_nodes_but_not_a_controller_and_outlives_an_older_poll(names, tmp_path):
    names.follow("one", lambda: AddressTable("one", HOSTS))

    def launch_during_poll():
        names.add_job_nodes("node2:[10.0.0.22]:node2,node3:[fd00::3]:node3,ctl:[10.6.6.6]:ctl")
        return AddressTable("two", HOSTS)

    names.follow("two", launch_during_poll)
    text = (tmp_path / "hosts").read_text()
    assert [resolve(text, name) for name in ("ctl", "node1", "node2", "node3")] == [
        ["10.0.0.1"], ["10.0.0.11"], ["10.0.0.22"], ["fd00::3"],
    ]  # fmt: skip


def test_leader_builds_the_table_once_for_many_polls_but_shows_a_deleted_node_at_once():
    cluster = cluster_of(0, extra_nodes=tuple(make_node(f"n{n}", address=f"10.0.0.1{n}") for n in (1, 2))).state
    table = current_table(cluster, (), now_s=5)
    assert current_table(cluster.with_(version=cluster.version + 1), (), now_s=5) is table
    assert current_table(cluster, (), now_s=6) == table
    smaller = current_table(cluster.with_(node_order=("n1",)), (), now_s=6)
    assert (smaller.hosts, smaller.digest != table.digest) == ((HostAddress("n1", "10.0.0.11"),), True)
