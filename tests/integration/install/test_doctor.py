"""`flurm doctor` detects setup problems and gives advice for each."""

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

from flurm.cli.cluster.doctor import check_context, clocks, cluster, host_names, machine
from flurm.cli.cluster.status import describe_web_ui
from flurm.config import Machine, load
from protocol.constants import AUTH_PLUGIN_MUNGE, MessageType, NodeState, NodeStateFlag
from protocol.frame import AuthSection, Frame, encode_frame
from protocol.messages import NodeInfo
from protocol.versions import OLDEST
from tests.support.controller.in_process import write_config
from tests.support.core.configured_site import load_config
from tests.support.ports import free_ports
from tests.thorough import thorough_only

ADDRESSES = {"n1": "192.0.2.1"}


@pytest.fixture(autouse=True)
def _disable_dns(monkeypatch):
    real_getaddrinfo = socket.getaddrinfo

    def numeric_getaddrinfo(host, port, *args, **kwargs):
        return real_getaddrinfo(ADDRESSES.get(host, host), port, *args, **kwargs | {"flags": socket.AI_NUMERICHOST})

    monkeypatch.setattr(socket, "getaddrinfo", numeric_getaddrinfo)
    monkeypatch.setattr(check_context, "TIMEOUT_S", 100)
    monkeypatch.setattr(host_names, "TIMEOUT_S", 100)


@pytest.fixture
def doctor(flurm):
    def run_doctor(area: str, level: str, *args: object) -> str:
        """Run `flurm doctor` and return the findings of one area and level, each with its advice."""
        result = flurm("doctor", "--json", *args)
        report = json.loads(result.out)
        failed = any(finding["level"] == "failure" for finding in report["findings"])
        assert (result.status, report["ok"]) == (int(failed), not failed)
        assert all(bool(finding["advice"]) == (finding["level"] != "ok") for finding in report["findings"])
        matching = [finding for finding in report["findings"] if (finding["area"], finding["level"]) == (area, level)]
        return "\n".join(f"{finding['text']} -> {finding['advice']}" for finding in matching)

    return run_doctor


def append_config(text: str) -> None:
    Path("flurm.toml").write_text(Path("flurm.toml").read_text() + text + "\n")


def write_key(name: str, mode: int = 0o600) -> None:
    Path(name).write_bytes(os.urandom(128))
    Path(name).chmod(mode)


def test_doctor_passes_and_creates_nothing_before_first_start(flurm, tmp_path):
    result = flurm("doctor")
    assert result.status == 0, result.out
    areas = {line.split()[1] for line in result.out.splitlines() if line.startswith(("ok", "note", "warning"))}
    assert areas == {"config", "role", "machine", "cgroups", "images", "names", "ports", "keys", "clocks", "cluster"}
    assert "no controller is running\n                 -> start one with `flurm start`\n" in result.out
    assert [path.name for path in tmp_path.iterdir()] == ["flurm.toml"]


def test_running_controller_holds_its_ports_and_responds(doctor, controller_config):
    assert "held by the running controller" in doctor("ports", "ok", "--config", controller_config)
    assert "answers" in doctor("cluster", "ok", "--config", controller_config)


@thorough_only
def test_doctor_waits_for_embedded_node_right_after_start(doctor, flurm, monkeypatch):
    monkeypatch.setattr(cluster, "LOCAL_NODE_TIMEOUT_S", 100)
    assert flurm("start").status == 0
    try:
        assert "1 node in service" in doctor("cluster", "ok")
    finally:
        flurm("stop")


def test_unresponsive_nodes_are_named(doctor, controller_config):
    findings = doctor("cluster", "warning", "--config", controller_config)
    assert "2 of 2 nodes cannot run new jobs: n1, n2" in findings and "register-test n1" in findings


def test_powering_up_node_is_usable_and_failed_node_is_not(monkeypatch):
    flags = {"c1": NodeStateFlag.POWERING_UP | NodeStateFlag.NO_RESPOND, "n1": NodeStateFlag.FAIL}
    nodes = [NodeInfo(name=name, node_state=NodeState.IDLE | node_flags) for name, node_flags in flags.items()]
    monkeypatch.setattr(cluster, "load_nodes", lambda _: nodes)
    assert "1 of 2 nodes cannot run new jobs: n1" in str(cluster._check_nodes(None, 0))


def test_misspelled_config_key_is_reported_with_suggestion(doctor):
    append_config("htp_port = 1")
    assert "did you mean http_port?" in doctor("config", "failure")


@pytest.mark.parametrize(("key", "level"), [("slurmd_port", "failure"), ("http_port", "warning")])
def test_process_occupying_port_is_named(doctor, key, level):
    port = getattr(load("flurm.toml"), key)
    with socket.create_server(("127.0.0.1", port)):
        findings = doctor("ports", level)
    assert (
        f"{key} {port} is taken by " in findings
        and f"(pid {os.getpid()})" in findings
        and f"set another {key}" in findings
    )


def test_unusable_directories_are_reported(doctor, tmp_path, monkeypatch):
    write_config(tmp_path, log_dir=f"{tmp_path}/flurm.toml/log", state_dir=f"{tmp_path}/{'x' * 100}")
    monkeypatch.setattr(machine, "LOW_DISK_MIB", 1 << 40)
    findings = doctor("machine", "failure")
    assert (
        "flurm.toml is a file, not a directory -> set log_dir" in findings
        and "too long for the control socket" in findings
    )
    assert "rejected when the disk is full" in doctor("machine", "warning")


def test_node_declared_larger_than_hardware_is_reported(doctor):
    append_config("[flurm.slurmd]\nmemory = 900000000")
    assert "more than this machine has" in doctor("machine", "warning")


@pytest.mark.parametrize(
    ("line", "min_mib"),
    [("", 1000), ("State=CLOUD", 900), ("State=CLOUD\nSlurmctldParameters=node_reg_mem_percent=75", 750)],
)
def test_memory_check_uses_registration_threshold(line, min_mib):
    config = load_config(f"NodeName=far RealMemory=1000 {line}")
    config = replace(config, slurmd=replace(config.slurmd, node_name="far"))
    assert not list(machine._check_node_size(config, Machine(hostname="far", memory_mib=min_mib)))
    assert list(machine._check_node_size(config, Machine(hostname="far", memory_mib=min_mib - 1)))


def test_world_readable_key_is_reported(doctor):
    write_key("key", 0o644)
    append_config('munge_key = "key"')
    assert "chmod 0600" in doctor("keys", "failure")


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ('auth_type = "slurm"\nslurm_key = "set.jwks"', "contains no keys"),
        ('auth_alt_types = ["jwt"]\njwks = "set.jwks"', "file has no key for RS256"),
    ],
)
def test_empty_jwks_is_reported(doctor, lines, message):
    write_key("set.jwks")
    Path("set.jwks").write_text('{"keys": []}')
    append_config(lines)
    assert message in doctor("keys", "failure")


def test_key_mismatch_with_controller_is_reported(doctor, controller_config):
    write_key("key")
    port = load(controller_config).slurmctld_port
    append_config(f'munge_key = "key"\n[flurm.slurmd]\ncontrollers = ["127.0.0.1:{port}"]')
    assert "refuses this host's credentials -> install the same key" in doctor("cluster", "failure")


def test_unreachable_controllers_and_expiring_certificate_are_reported(doctor, flurm):
    write_key("key")
    ports = [load("flurm.toml").slurmctld_port, *free_ports(4)]
    others = [f'{{name = "{name}", host = "127.0.0.1", port = {ports[index]}, raft_port = {ports[index + 2]}}}'
              for index, name in ((1, "b"), (2, "c"))]  # fmt: skip
    append_config(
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
def test_certificates_that_would_fail_startup_are_reported(doctor, flurm, count):
    write_key("key")
    ports = free_ports(4)
    port_settings = [f"port = {load('flurm.toml').slurmctld_port}"]
    port_settings += [f"port = {ports[index]}, raft_port = {ports[index + 2]}" for index in (0, 1)]
    controllers = [
        f'{{name = "{name}", host = "127.0.0.1", {setting}}}'
        for name, setting in zip("abc", port_settings, strict=True)
    ]
    append_config(f'munge_key = "key"\ncontrollers = [{", ".join(controllers[:count])}]')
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
@pytest.mark.parametrize(("issuer", "warned"), [("new", False), ("old", True)])
@pytest.mark.parametrize("order", [("old", "new"), ("new", "old")], ids="-".join)
def test_ca_expiry_warning_considers_only_issuing_ca(doctor, flurm, order, issuer, warned):
    append_config(f'controllers = [{{name = "a", host = "127.0.0.1", port = {load("flurm.toml").slurmctld_port}}}]')
    for name, days in (("old", "3"), ("new", "99")):
        assert flurm("cert", "ca", "--cluster", "test", "--days", days, name).status == 0
        assert flurm("cert", "bootstrap", "--cluster", "test", name, "a").status == 0
    shutil.copytree(f"{issuer}/a", "state/tls")
    Path("state/tls/ca.pem").write_text("".join(Path(name, "ca.pem").read_text() for name in order))
    assert ("ca.pem expires in" in doctor("keys", "warning")) == warned


@thorough_only
def test_unreadable_key_is_reported_as_permission_error(doctor, flurm, monkeypatch):
    def raise_permission_error(*_, **__):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))

    append_config(f'controllers = [{{name = "a", host = "127.0.0.1", port = {load("flurm.toml").slurmctld_port}}}]')
    assert flurm("cert", "bootstrap", "--cluster", "test", "made", "a").status == 0
    shutil.copytree("made/a", "state/tls")
    monkeypatch.setattr(ssl.SSLContext, "load_cert_chain", raise_permission_error)
    assert "state/tls/key.pem: Permission denied -> run as its owner" in doctor("keys", "failure")


def test_untrusted_controller_is_not_reported_as_down(flurm, monkeypatch):
    write_key("key")
    ports = [load("flurm.toml").slurmctld_port, *free_ports(2)]
    controllers = (
        f'{{name = "{name}", host = "127.0.0.1", port = {port}}}' for name, port in zip("abc", ports, strict=True)
    )
    append_config(f'munge_key = "key"\ncontrollers = [{", ".join(controllers)}]')
    monkeypatch.setattr(
        check_context.DoctorContext, "status", {"status": "healthy", "distrust": {"c": "unknown authority"}}
    )
    findings = "\n".join(finding.text for finding in cluster.check(check_context.DoctorContext(Path("flurm.toml"))))
    assert f"answers at 127.0.0.1:{ports[1]}" in findings and f"answers at 127.0.0.1:{ports[2]}" not in findings
    assert "verification with controller c failed: unknown authority" in findings


def test_node_that_lists_controllers_is_not_treated_as_one(doctor):
    write_key("key")
    controllers = ", ".join(f'{{name = "c{port}", host = "127.0.0.1", port = {port}}}' for port in free_ports(2))
    Path("flurm.toml").write_text(
        f'[flurm]\nstate_dir = "state"\nmunge_key = "key"\ncontrollers = [{controllers}]\n'
        '[flurm.slurmd]\nnode_name = "here"\n'
        f'[[flurm.nodes]]\nname = "here"\naddress = "127.0.0.1"\ncpus = 1\nport = {free_ports(1)[0]}\n'
    )
    assert not doctor("keys", "failure")
    assert "slurmd_port" in (findings := doctor("ports", "ok")) and "raft_port" not in findings


def test_login_host_is_not_treated_as_controller(doctor):
    write_key("key")
    controllers = ", ".join(f'{{name = "c{port}", host = "127.0.0.1", port = {port}}}' for port in free_ports(2))
    Path("flurm.toml").write_text(f'[flurm]\nstate_dir = "state"\nmunge_key = "key"\ncontrollers = [{controllers}]\n')
    assert not doctor("keys", "failure")
    assert "this host is not a controller" in doctor("keys", "note")


def test_loopback_node_address_fails_with_several_controllers(doctor, monkeypatch):
    monkeypatch.setattr(check_context.DoctorContext, "pings", [])
    Path("flurm.toml").write_text(
        '[flurm]\nstate_dir = "state"\ncontroller_name = "a"\n'
        'controllers = [{name = "a", host = "192.0.2.1"}, {name = "b", host = "192.0.2.2"}]\n'
        '[[flurm.nodes]]\nname = "node1"\naddress = "localhost"\ncpus = 1\n'
    )
    assert "node1 has a loopback address" in doctor("names", "failure")


def test_invalid_cgroup_conf_is_a_failure(doctor):
    port = load("flurm.toml").slurmctld_port
    Path("slurm.conf").write_text(
        f"ClusterName=test\nSlurmctldHost=localhost\nSlurmctldPort={port}\nNodeName=localhost\n"
    )
    Path("cgroup.conf").write_text("ConstrainRAMSpace=yess\n")
    append_config('slurm_conf = "slurm.conf"')
    assert "expected YES or NO -> fix this error; until then flurmd cannot start" in doctor("config", "failure")


def test_clock_skew_is_reported(doctor, controller_config, monkeypatch):
    class SlowClock:
        time = staticmethod(lambda: time.time() - 1000)

    monkeypatch.setattr(check_context, "time", SlowClock)
    assert " s ahead of this host's" in doctor("clocks", "failure", "--config", controller_config)


def test_unresolvable_and_loopback_names_are_reported(doctor, monkeypatch):
    monkeypatch.setattr(clocks, "is_clock_synchronized", lambda: False)
    append_config('[[flurm.nodes]]\nname = "n[1-2]"')
    findings = doctor("names", "failure")
    assert "cannot resolve the host name of n2 -> " in findings
    assert "loopback address 127.0.0.1, which n1 cannot reach -> set slurmctld_host" in findings
    assert "clock is not synchronized" in doctor("clocks", "warning")


def test_unresponsive_dns_times_out(monkeypatch):
    release = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: release.wait() and [])
    monkeypatch.setattr(host_names, "TIMEOUT_S", 0.01)
    try:
        assert host_names._resolve_all([f"n{number}" for number in range(100)]) == {}
    finally:
        release.set()


def test_controller_started_as_slurmctld_is_found_through_slurm_conf(tmp_path, monkeypatch):
    (tmp_path / "state/flurm/raft").mkdir(parents=True)
    (tmp_path / "state/flurm/flurm.sock").touch()
    conf = tmp_path / "slurm.conf"
    conf.write_text(f"ClusterName=site\nSlurmctldHost=localhost\nStateSaveLocation={tmp_path}/state\n")
    monkeypatch.delenv("FLURM_CONF", raising=False)
    monkeypatch.setenv("SLURM_CONF", str(conf))
    assert check_context.DoctorContext(None).config.state_dir == f"{tmp_path}/state/flurm"


def test_unavailable_http_address_suggests_http_host_not_port():
    message = describe_web_ui({"page": "127.0.0.1:9090", "page_failure": os.strerror(errno.EADDRNOTAVAIL)})
    assert "set http_host" in message and "free the port" not in message


def test_failures_in_running_controller_are_reported(doctor, controller_config, monkeypatch):
    real_status = check_context.DoctorContext.status.func
    problems = {"failing": {"accounting": "no daemon answers"}, "awaits_restart": ["slurm_user"], "closed": "by root"}
    monkeypatch.setattr(check_context.DoctorContext, "status", property(lambda self: real_status(self) | problems))
    findings = doctor("cluster", "warning", "--config", controller_config)
    assert all(text in findings for text in ("accounting: no daemon answers", "slurm_user", "`flurm resume`"))


def test_root_is_warned_about_install_inaccessible_to_users(tmp_path, monkeypatch):
    installed = tmp_path / "pipx" / "flurm"
    installed.mkdir(parents=True)
    modes = {installed.parent: 0o40750}
    monkeypatch.setattr(Path, "stat", lambda path, **_: os.stat_result((modes.get(path, 0o40755), *[0] * 9)))
    (finding,) = machine.check_install_permissions(installed / "python")
    assert (finding.level, finding.text.split()[-1]) == ("warning", str(installed.parent))
    modes.clear()
    assert not list(machine.check_install_permissions(installed / "python"))


@pytest.mark.parametrize(
    ("output", "level", "expected"),
    [
        ("slurm 26.11.0", "warning", "belongs to Slurm 26.11; FLURM supports Slurm 22.05 to 26.05"),
        ("slurm-wlm 21.08.5", "warning", "belongs to Slurm 21.08"),
        ("slurm 22.05.8", "warning", ""),
        ("", "note", "did not report its release"),
    ],
)
def test_installed_commands_of_unsupported_release_are_named(doctor, tmp_path, monkeypatch, output, level, expected):
    (tmp_path / "sinfo").write_text(f"#!/bin/sh\necho {output}\n")
    (tmp_path / "sinfo").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    findings = doctor("clients", level)
    assert expected in findings if expected else not findings


def test_clients_that_the_controller_refused_are_named(doctor, controller_config):
    for version in (0x2E00, 0x2500):
        request = bytearray(
            encode_frame(Frame(MessageType.REQUEST_PING, OLDEST, auth=AuthSection(AUTH_PLUGIN_MUNGE, "x")))
        )
        request[4:6] = version.to_bytes(2)
        if version < OLDEST:  # Older headers have another field after the flags.
            request[8:8] = bytes(2)
            request[:4] = (len(request) - 4).to_bytes(4)
        with socket.create_connection(("127.0.0.1", load(controller_config).slurmctld_port), 100) as client:
            client.sendall(request)
            client.recv(1)
    findings = doctor("clients", "warning", "--config", controller_config)
    for release in ("probably Slurm 26.11", "Slurm 21.08"):
        assert f"127.0.0.1 ({release}); FLURM supports Slurm 22.05 to 26.05" in findings
