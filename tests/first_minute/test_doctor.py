"""`flurm doctor` finds what is put in FLURM's way, and says what to do."""

from __future__ import annotations

import errno
import json
import os
import shutil
import socket
import ssl
import threading
import time
from pathlib import Path

import pytest
from msgspec.structs import replace

from flurm.cli.doctor import clocks, cluster, machine, names, place
from flurm.cli.status import page_of
from flurm.config import Machine, load
from protocol.constants import NodeState, NodeStateFlag
from protocol.messages import NodeInfo
from tests.application.controllers import write_config
from tests.core.site import configured
from tests.ports import free_ports
from tests.thorough import thorough_only

ADDRESSES = {"n1": "192.0.2.1"}


@pytest.fixture(autouse=True)
def _no_name_server(monkeypatch):
    real = socket.getaddrinfo

    def resolved(host, port, *more, **named):
        return real(ADDRESSES.get(host, host), port, *more, **named | {"flags": socket.AI_NUMERICHOST})

    monkeypatch.setattr(socket, "getaddrinfo", resolved)
    monkeypatch.setattr(place, "PATIENCE_S", 100)
    monkeypatch.setattr(names, "PATIENCE_S", 100)


@pytest.fixture
def doctor(flurm):
    def said(area: str, level: str, *words: object) -> str:
        """What it finds of one kind, each with its advice."""
        done = flurm("doctor", "--json", *words)
        report = json.loads(done.out)
        failed = any(each["level"] == "failure" for each in report["findings"])
        assert (done.status, report["ok"]) == (int(failed), not failed)
        assert all(bool(each["advice"]) == (each["level"] != "ok") for each in report["findings"])
        found = [each for each in report["findings"] if (each["area"], each["level"]) == (area, level)]
        return "\n".join(f"{each['text']} -> {each['advice']}" for each in found)

    return said


def add(text: str) -> None:
    Path("flurm.toml").write_text(Path("flurm.toml").read_text() + text + "\n")


def key_at(name: str, mode: int = 0o600) -> None:
    Path(name).write_bytes(os.urandom(128))
    Path(name).chmod(mode)


def test_before_the_first_start_nothing_fails_and_nothing_is_made(flurm, tmp_path):
    done = flurm("doctor")
    assert done.status == 0, done.out
    areas = {line.split()[1] for line in done.out.splitlines() if line.startswith(("ok", "note", "warning"))}
    assert areas == {"config", "machine", "cgroups", "names", "ports", "keys", "clocks", "cluster"}
    assert "no controller is running\n                 -> start one with `flurm start`\n" in done.out
    assert [each.name for each in tmp_path.iterdir()] == ["flurm.toml"]


def test_a_running_controller_holds_its_ports_and_answers(doctor, served):
    assert "held by the running controller" in doctor("ports", "ok", "--config", served)
    assert "answers" in doctor("cluster", "ok", "--config", served)


@thorough_only
def test_right_after_a_start_the_controllers_own_node_is_waited_for(doctor, flurm, monkeypatch):
    monkeypatch.setattr(cluster, "OWN_NODE_S", 100)
    assert flurm("start").status == 0
    try:
        assert "1 node in service" in doctor("cluster", "ok")
    finally:
        flurm("stop")


def test_nodes_that_do_not_answer_are_named(doctor, served):
    said = doctor("cluster", "warning", "--config", served)
    assert "2 of 2 nodes cannot run new jobs: n1, n2" in said and "register-test n1" in said


def test_a_node_that_powers_up_takes_jobs_and_one_that_fails_takes_none(monkeypatch):
    flags = {"c1": NodeStateFlag.POWERING_UP | NodeStateFlag.NO_RESPOND, "n1": NodeStateFlag.FAIL}
    nodes = [NodeInfo(name=name, node_state=NodeState.IDLE | its) for name, its in flags.items()]
    monkeypatch.setattr(cluster, "load_nodes", lambda _: nodes)
    assert "1 of 2 nodes cannot run new jobs: n1" in str(cluster._nodes(None, 0))


def test_a_wrong_key_in_the_file_is_all_that_is_told(doctor):
    add("htp_port = 1")
    assert "did you mean http_port?" in doctor("config", "failure")


@pytest.mark.parametrize(("key", "level"), [("slurmd_port", "failure"), ("http_port", "warning")])
def test_who_has_a_port_is_named(doctor, key, level):
    port = getattr(load("flurm.toml"), key)
    with socket.create_server(("127.0.0.1", port)):
        said = doctor("ports", level)
    assert f"{key} {port} is taken by " in said and f"(pid {os.getpid()})" in said and f"set another {key}" in said


def test_directories_that_will_not_do(doctor, tmp_path, monkeypatch):
    write_config(tmp_path, log_dir=f"{tmp_path}/flurm.toml/log", state_dir=f"{tmp_path}/{'x' * 100}")
    monkeypatch.setattr(machine, "LOW_DISK_MIB", 1 << 40)
    said = doctor("machine", "failure")
    assert "flurm.toml is a file, not a directory -> set log_dir" in said and "too long for the control socket" in said
    assert "rejected when the disk is full" in doctor("machine", "warning")


def test_a_node_that_is_declared_larger_than_it_is(doctor):
    add("[flurm.slurmd]\nmemory = 900000000")
    assert "more than this machine has" in doctor("machine", "warning")


@pytest.mark.parametrize(
    ("line", "least_mib"),
    [("", 1000), ("State=CLOUD", 900), ("State=CLOUD\nSlurmctldParameters=node_reg_mem_percent=75", 750)],
)
def test_a_node_may_have_as_little_memory_as_it_may_register_with(line, least_mib):
    config = configured(f"NodeName=far RealMemory=1000 {line}")
    config = replace(config, slurmd=replace(config.slurmd, node_name="far"))
    assert not list(machine._size(config, Machine(hostname="far", memory_mib=least_mib)))
    assert list(machine._size(config, Machine(hostname="far", memory_mib=least_mib - 1)))


def test_a_key_that_others_read(doctor):
    key_at("key", 0o644)
    add('munge_key = "key"')
    assert "chmod 0600" in doctor("keys", "failure")


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        ('auth_type = "slurm"\nslurm_key = "set.jwks"', "contains no keys"),
        ('auth_alt_types = ["jwt"]\njwks = "set.jwks"', "file has no key for RS256"),
    ],
)
def test_a_set_of_keys_that_is_empty(doctor, lines, said):
    key_at("set.jwks")
    Path("set.jwks").write_text('{"keys": []}')
    add(lines)
    assert said in doctor("keys", "failure")


def test_a_controller_with_another_key(doctor, served):
    key_at("key")
    port = load(served).slurmctld_port
    add(f'munge_key = "key"\n[flurm.slurmd]\ncontrollers = ["127.0.0.1:{port}"]')
    assert "refuses this host's credentials -> install the same key" in doctor("cluster", "failure")


def test_controllers_that_do_not_answer_and_certificates_that_end_soon(doctor, flurm):
    key_at("key")
    ports = [load("flurm.toml").slurmctld_port, *free_ports(4)]
    others = [f'{{name = "{name}", host = "127.0.0.1", port = {ports[at]}, raft_port = {ports[at + 2]}}}'
              for at, name in ((1, "b"), (2, "c"))]  # fmt: skip
    add(
        f'munge_key = "key"\ncontrollers = [{{name = "a", host = "127.0.0.1", port = {ports[0]}}}, {", ".join(others)}]'
    )
    assert "flurm cert" in doctor("keys", "failure")
    assert flurm("cert", "bootstrap", "--cluster", "test", "--days", "3", "made", "a").status == 0
    Path("state").mkdir()
    Path("made/a").rename("state/tls")
    assert "cert.pem expires in 3 days -> renew the certificate with `flurm cert renew --ca DIR`" in doctor(
        "keys", "warning"
    )
    assert f"no controller answers at 127.0.0.1:{ports[1]}" in doctor("cluster", "failure")


@thorough_only
@pytest.mark.parametrize("count", [1, 3], ids=["alone", "of three"])
def test_certificates_that_a_start_would_refuse(doctor, flurm, count):
    key_at("key")
    ports = free_ports(4)
    places = [f"port = {load('flurm.toml').slurmctld_port}"]
    places += [f"port = {ports[at]}, raft_port = {ports[at + 2]}" for at in (0, 1)]
    listed = [f'{{name = "{name}", host = "127.0.0.1", {where}}}' for name, where in zip("abc", places, strict=True)]
    add(f'munge_key = "key"\ncontrollers = [{", ".join(listed[:count])}]')
    assert flurm("cert", "bootstrap", "--cluster", "test", "made", "a", "b").status == 0
    assert flurm("cert", "bootstrap", "--cluster", "test", "other", "a").status == 0
    shutil.copytree("made/b", "state/tls")
    assert "is the certificate of controller b of cluster test, expected controller a" in doctor("keys", "failure")
    shutil.copy("made/a/cert.pem", "state/tls")
    assert "do not match" in doctor("keys", "failure")
    shutil.copy("made/a/key.pem", "state/tls")
    assert doctor("keys", "failure") == doctor("keys", "warning") == ""
    Path("state/tls/key.pem").chmod(0o644)
    assert "key.pem is accessible to all users -> chmod" in doctor("keys", "warning")
    shutil.copy("other/ca.pem", "state/tls")
    assert "was not issued by" in doctor("keys", "failure")


@thorough_only
@pytest.mark.parametrize(("own", "warned"), [("new", False), ("old", True)])
@pytest.mark.parametrize("order", [("old", "new"), ("new", "old")], ids="-".join)
def test_of_two_authorities_the_one_counts_that_issued_the_certificate(doctor, flurm, order, own, warned):
    add(f'controllers = [{{name = "a", host = "127.0.0.1", port = {load("flurm.toml").slurmctld_port}}}]')
    for name, days in (("old", "3"), ("new", "99")):
        assert flurm("cert", "ca", "--cluster", "test", "--days", days, name).status == 0
        assert flurm("cert", "bootstrap", "--cluster", "test", name, "a").status == 0
    shutil.copytree(f"{own}/a", "state/tls")
    Path("state/tls/ca.pem").write_text("".join(Path(name, "ca.pem").read_text() for name in order))
    assert ("ca.pem expires in" in doctor("keys", "warning")) == warned


@thorough_only
def test_a_key_that_this_user_may_not_read_is_not_said_to_be_the_wrong_one(doctor, flurm, monkeypatch):
    def denied(*_, **__):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))

    add(f'controllers = [{{name = "a", host = "127.0.0.1", port = {load("flurm.toml").slurmctld_port}}}]')
    assert flurm("cert", "bootstrap", "--cluster", "test", "made", "a").status == 0
    shutil.copytree("made/a", "state/tls")
    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", denied)
    assert "state/tls/key.pem: Permission denied -> run as its owner" in doctor("keys", "failure")


def test_a_controller_whose_certificate_is_not_accepted_is_not_to_be_started(flurm, monkeypatch):
    key_at("key")
    ports = [load("flurm.toml").slurmctld_port, *free_ports(2)]
    listed = (f'{{name = "{name}", host = "127.0.0.1", port = {at}}}' for name, at in zip("abc", ports, strict=True))
    add(f'munge_key = "key"\ncontrollers = [{", ".join(listed)}]')
    monkeypatch.setattr(place.Place, "status", {"status": "healthy", "distrust": {"c": "unknown authority"}})
    said = "\n".join(each.text for each in cluster.check(place.Place(Path("flurm.toml"))))
    assert f"answers at 127.0.0.1:{ports[1]}" in said and f"answers at 127.0.0.1:{ports[2]}" not in said
    assert "verification with controller c failed: unknown authority" in said


def test_a_node_that_lists_the_controllers_as_they_do_is_not_taken_for_one(doctor):
    key_at("key")
    listed = ", ".join(f'{{name = "c{port}", host = "127.0.0.1", port = {port}}}' for port in free_ports(2))
    Path("flurm.toml").write_text(
        f'[flurm]\nstate_dir = "state"\nmunge_key = "key"\ncontrollers = [{listed}]\n'
        '[flurm.slurmd]\nnode_name = "here"\n'
        f'[[flurm.nodes]]\nname = "here"\naddress = "127.0.0.1"\ncpus = 1\nport = {free_ports(1)[0]}\n'
    )
    assert not doctor("keys", "failure")
    assert "slurmd_port" in (said := doctor("ports", "ok")) and "raft_port" not in said


def test_a_login_host_that_no_controller_serves_is_not_taken_for_one(doctor):
    key_at("key")
    listed = ", ".join(f'{{name = "c{port}", host = "127.0.0.1", port = {port}}}' for port in free_ports(2))
    Path("flurm.toml").write_text(f'[flurm]\nstate_dir = "state"\nmunge_key = "key"\ncontrollers = [{listed}]\n')
    assert not doctor("keys", "failure")
    assert "this host is not a controller" in doctor("keys", "note")


def test_a_node_at_the_loopback_of_one_of_several_controllers(doctor, monkeypatch):
    monkeypatch.setattr(place.Place, "answers", [])
    Path("flurm.toml").write_text(
        '[flurm]\nstate_dir = "state"\ncontroller_name = "a"\n'
        'controllers = [{name = "a", host = "192.0.2.1"}, {name = "b", host = "192.0.2.2"}]\n'
        '[[flurm.nodes]]\nname = "node1"\naddress = "localhost"\ncpus = 1\n'
    )
    assert "node1 has a loopback address" in doctor("names", "failure")


def test_a_slip_in_cgroup_conf_is_a_failure(doctor):
    port = load("flurm.toml").slurmctld_port
    Path("slurm.conf").write_text(
        f"ClusterName=test\nSlurmctldHost=localhost\nSlurmctldPort={port}\nNodeName=localhost\n"
    )
    Path("cgroup.conf").write_text("ConstrainRAMSpace=yess\n")
    add('slurm_conf = "slurm.conf"')
    assert "expected YES or NO -> fix this error; until then flurmd cannot start" in doctor("config", "failure")


def test_a_clock_that_is_off(doctor, served, monkeypatch):
    class Slow:
        time = staticmethod(lambda: time.time() - 1000)

    monkeypatch.setattr(place, "time", Slow)
    assert " s ahead of this host's" in doctor("clocks", "failure", "--config", served)


def test_names_that_mean_nothing_or_this_host_alone(doctor, monkeypatch):
    monkeypatch.setattr(clocks, "is_clock_kept", lambda: False)
    add('[[flurm.nodes]]\nname = "n[1-2]"')
    said = doctor("names", "failure")
    assert "cannot resolve the host name of n2 -> " in said
    assert "loopback address 127.0.0.1, which n1 cannot reach -> set slurmctld_host" in said
    assert "clock is not synchronized" in doctor("clocks", "warning")


def test_a_name_server_that_is_silent_is_not_waited_for(monkeypatch):
    over = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: over.wait() and [])
    monkeypatch.setattr(names, "PATIENCE_S", 0.01)
    try:
        assert names._resolved([f"n{number}" for number in range(100)]) == {}
    finally:
        over.set()


def test_a_controller_that_was_started_as_slurmctld_is_looked_at_by_its_slurm_conf(tmp_path, monkeypatch):
    (tmp_path / "state/flurm/raft").mkdir(parents=True)
    (tmp_path / "state/flurm/flurm.sock").touch()
    conf = tmp_path / "slurm.conf"
    conf.write_text(f"ClusterName=site\nSlurmctldHost=localhost\nStateSaveLocation={tmp_path}/state\n")
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.setenv("SLURM_CONF", str(conf))
    assert place.Place(None).config.state_dir == f"{tmp_path}/state/flurm"


def test_a_page_whose_address_the_host_lacks_needs_no_other_port():
    said = page_of({"page": "127.0.0.1:9090", "page_failure": os.strerror(errno.EADDRNOTAVAIL)})
    assert "set http_host" in said and "free the port" not in said


def test_what_fails_in_a_running_controller_is_told(doctor, served, monkeypatch):
    asked = place.Place.status.func
    troubles = {"failing": {"accounting": "no daemon answers"}, "awaits_restart": ["slurm_user"], "closed": "by root"}
    monkeypatch.setattr(place.Place, "status", property(lambda self: asked(self) | troubles))
    said = doctor("cluster", "warning", "--config", served)
    assert all(each in said for each in ("accounting: no daemon answers", "slurm_user", "`flurm resume`"))


def test_root_is_told_of_an_install_that_others_cannot_enter(tmp_path, monkeypatch):
    installed = tmp_path / "pipx" / "flurm"
    installed.mkdir(parents=True)
    modes = {installed.parent: 0o40750}
    monkeypatch.setattr(Path, "stat", lambda path, **_: os.stat_result((modes.get(path, 0o40755), *[0] * 9)))
    (found,) = machine.closed_to_users(installed / "python")
    assert (found.level, found.text.split()[-1]) == ("warning", str(installed.parent))
    modes.clear()
    assert not list(machine.closed_to_users(installed / "python"))
