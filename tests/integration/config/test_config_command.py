"""`flurm config` against a running controller."""

import json
import re
import shlex
import shutil
import tempfile
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from flurm.app import client_conf
from flurm.bridge.cluster_config import MANAGED_HOST_FLAG
from flurm.cli.admin.config import command
from flurm.config import create_signer, load
from flurm.config.managed.editing import set_key
from protocol.constants import MessageType
from protocol.messages import ConfigRequest
from protocol.versions import Version
from tests.support.config.managed import BIN, TIMEOUT_S, ManagedCluster
from tests.support.config.topologies import TOPOLOGY_YAML
from tests.support.controller.in_process import write_config
from tests.support.faults.daemons import RpcClient, RpcRejectedError
from tests.support.ports import free_ports
from tests.support.transcripts import ROOT
from tests.support.waiting import wait_until
from tests.thorough import thorough_only


@pytest.fixture(scope="module")
def host():
    with tempfile.TemporaryDirectory(prefix="flurm-") as root, ManagedCluster(Path(root)) as cluster:
        cluster.first.start()
        wait_until(lambda: "controller reconfigured" in cluster.first.log, TIMEOUT_S)
        yield cluster.first


def config(host, line, status=0, stdin=None):
    result = CliRunner().invoke(command, [*shlex.split(line), f"--config={host.path}"], stdin, catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result.output


def test_commands_of_the_manual(host):
    example = re.search("```sh\n(.*?)```", (ROOT / "docs/administration/configuration.md").read_text(), re.S)[1]
    outputs = [config(host, line.removeprefix("flurm config")) for line in example.splitlines()]
    assert '\n+default_time_limit = "8:00:00"\n' in outputs[0]
    assert "unset partitions.short" in outputs[-3]
    assert 'name = "short"' in outputs[-1]


@pytest.mark.parametrize(
    ("settings", "warning"),
    [
        ("nodes.n1.cpus=1 partitions.p.nodes=n[1-3]", "p names nodes that have not joined the cluster: n[2-3]"),
        (f"'topology_yaml={TOPOLOGY_YAML}'", "topology fabric names nodes that have not joined"),
        (f"'topology_yaml={TOPOLOGY_YAML}' nodes.x.cpus=1", "topology fabric omits these nodes: x"),
        ("TopologyPlugin=topology/tree", "TopologyPlugin has no effect"),
        ("partitions.p.topology=a", "the setting is ignored"),
    ],
    ids=["partition", "unknown-node", "omitted-node", "plugin", "no-topology"],
)
def test_likely_mistake_causes_a_warning(host, settings, warning):
    assert warning in config(host, f"set --dry-run {settings}")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("set min_job_age=9 kill_wait=soon", "kill_wait"),
        ("set kill_wiat=5", "did you mean kill_wait"),
        ("set HealthChekProgram=/x", "did you mean HealthCheckProgram"),
        ("set AllowedRAMSpace=lots", "expected a number"),
        ("set scheduler_plugin=none", "unknown plugin"),
        ("set cluster_name=other", "cannot be changed"),
        ("set raft_port=1", "cannot be changed"),
        ("set state_dir=/x", "describes one host"),
        ("set controllers=x", "Raft membership"),
        ("set accounting_url=postgresql://a:b@localhost/db", "secret"),
        ("set accounting_url=postgresql://a:b/c@localhost/db", "secret"),
        ("set JobCompPass=x", "secret"),
        ("set oidc_user_map=alice", "expected a table"),
        pytest.param("set kill_wait=" + "[" * 5000, "kill_wait", id="nested value"),
        pytest.param("set kill_wait=" + "9" * 5000, "kill_wait", id="long number"),
        pytest.param("set " + "a." * 5000 + "a=1", "too many dotted parts", id="dotted key"),
        ("set partitions=1 partitions.a.hidden=true", "partitions"),
        ("set topology_yaml=topology.yaml", "expected the contents"),
        ("set 'topology_yaml=- topology: a\n  tree: 1'", "topology_yaml:2"),
        ("set 'topology_yaml=- {topology: a, flat: true}' partitions.p.topology=b", "no such topology"),
        ("set 'topology_yaml=- {topology: a, flat: true}' nodes.n.topology=b:s", "topology b is not defined"),
        ("unset Epilog", "not set"),
        ("rollback 999", "no revision 999"),
        ("edit --file -", "empty"),
    ],
)
def test_invalid_change_alters_nothing(host, line, message):
    before = host.cache, config(host, "history")
    assert message in config(host, line, 1)
    assert (host.cache, config(host, "history")) == before


@pytest.mark.parametrize("line", ["a = " + "[" * 5000, "a." * 5000 + "a = 1", "kill_wait = " + "9" * 5000], ids=len)
def test_edit_names_the_line_that_exceeds_a_limit(host, line):
    assert "cluster configuration:2: not TOML" in config(host, "edit --file -", 1, f"[flurm]\n{line}\n")


def test_dry_run_names_the_settings_that_need_a_restart(host):
    before = host.cache
    assert config(host, "set --dry-run max_connections=99 kill_wait=3").endswith("restart: max_connections\n")
    assert host.cache == before


def test_webhook_can_be_set(host):
    webhook = '{name = "ops", url = "http://127.0.0.1:1/", secret_file = "/none"}'
    assert "The change is valid" in config(host, f"set --dry-run 'webhooks=[{webhook}]'")


def test_file_from_windows_is_accepted(host):
    text = "# café\n" + host.cache.text
    config(host, "edit --file -", stdin=text.replace("\n", "\r\n").encode("utf-8-sig"))
    assert host.cache.text == text


def test_ordinary_user_cannot_fetch_a_signed_update(host):
    settings = load(host.path)
    client = RpcClient(("127.0.0.1", settings.slurmctld_port), create_signer(settings, (65534, 65534)), Version.V24_11)
    with pytest.raises(RpcRejectedError):
        client.request(MessageType.REQUEST_CONFIG, ConfigRequest(flags=MANAGED_HOST_FLAG))


def test_site_with_its_own_file_is_refused(tmp_path):
    result = CliRunner().invoke(command, ["set", "kill_wait=1", f"--config={write_config(tmp_path)}"])
    assert (result.exit_code, "does not manage" in result.output) == (1, True)


@thorough_only
def test_secret_stored_by_an_earlier_release_is_reported_and_blocks_nothing():
    advice = "flurm config unset accounting_url"
    with tempfile.TemporaryDirectory(prefix="flurm-") as root, ManagedCluster(Path(root)) as cluster:
        host, url = cluster.first, f"postgresql://flurm:xy/zzy@127.0.0.1:{free_ports(1)[0]}/db"
        text = set_key(host.cache.text, "accounting_url", url)
        client_conf.write_cache(host.state_dir, msgspec.structs.replace(host.cache, text=text))
        host.start()
        wait_until(lambda: advice in host.log and host.cache.revision and not host.cache.is_seed, TIMEOUT_S)
        assert advice in host.run("doctor").stdout
        assert advice in config(host, "show")
        assert config(host, "set kill_wait=5").count(advice) == 1
        assert advice not in config(host, "unset accounting_url")
        assert "secret" in config(host, "rollback", 1)
        assert "zzy" not in host.log


@thorough_only
def test_edit_does_not_undo_a_concurrent_change(host):
    editor = host.directory / "editor"
    editor.write_text(f"#!/bin/sh\n{BIN}/flurm config set tree_width=7\necho '# mine' >> $1\n")
    editor.chmod(0o755)
    error = host.run("config", "edit", VISUAL=str(editor)).stderr
    assert "meanwhile changed" in error
    assert Path(error.split()[-1].rstrip(".")).read_text().endswith("# mine\n")
    assert load(host.path).tree_width == 7


@thorough_only
def test_change_is_audited_and_keeps_what_scontrol_changed(host):
    host.check("scontrol", "create", "PartitionName=manual")
    host.check("config", "set", "kill_wait=17", SUDO_USER="ann")
    assert "sudo by ann" in json.loads(config(host, "history --json"))[-1]["author"]
    wait_until(lambda: "set kill_wait=17" in host.check("audit"), TIMEOUT_S)
    assert "manual" in host.check("sinfo")


@thorough_only
def test_change_that_ends_jobs_needs_force(host):
    (port,) = free_ports(1)
    config(host, f"set nodes.n1.address=127.0.0.1 nodes.n1.port={port} nodes.n1.memory=4096 partitions.old.nodes=n1")
    host.check("sbatch", "--hold", "--partition=old", "--wrap=true")
    assert "would end 1 job" in config(host, "unset partitions.old", 1)
    assert "ends 1 job" in config(host, "unset --force partitions.old")


@thorough_only
def test_backup_restores_the_settings_and_their_history(host):
    config(host, "set max_connections=77")
    history = config(host, "history")
    host.check("backup", "create", "backup.tar.gz")
    host.stop()
    shutil.rmtree(host.state_dir)
    host.check("backup", "restore", "backup.tar.gz")
    host.start()
    assert (config(host, "history"), host.check("eval", "system.env.config.max_connections")) == (history, "77\n")
