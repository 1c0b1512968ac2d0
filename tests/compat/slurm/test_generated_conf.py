"""Whatever `flurm config set` accepts, the clients of every Slurm release can use the generated slurm.conf."""

import contextlib
import re
from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from flurm.config import ConfigError, load, option_codes, render_slurm_conf
from flurm.config.machine import detect_machine
from flurm.config.managed.cache import DEFAULT_TEXT, ClusterConfig
from flurm.config.managed.editing import set_key
from flurm.config.managed.rules import FIXED_KEYS, check_cluster_text
from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.keys import Key
from tests.support.slurm import chroots
from tests.support.slurm.cluster import ALL_RELEASES
from tests.support.slurm.flurm_cluster import PROGRAMS
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.sandbox import CLUSTER_DIR, MUNGE_KEY, Sandbox
from tests.thorough import thorough_only

HOST = {
    "controller_name": "ctl", "slurmctld_host": "127.0.0.1", "munge_key": MUNGE_KEY,
    "state_dir": f"{CLUSTER_DIR}/state", "munge_socket": f"{CLUSTER_DIR}/state/munge.socket.2",
}  # fmt: skip
NODE = "[flurm.slurmd]\ncpus = 8\n"
FLAGS = {
    "AccountingStorageEnforce": [*option_codes.ENFORCE_BITS.codes, "all", "accounts"],
    "AccountingStoreFlags": ["job_comment", "job_env", "job_extra", "job_script", "no_stdio"],
    "DebugFlags": ["Backfill", "ConMgr", "Power"],
    "LogTimeFormat": [*option_codes.LOG_FORMATS.codes],
    "PreemptMode": [*option_codes.PREEMPT_BITS.codes, "SUSPEND,GANG", "REQUEUE,PRIORITY", "CHECKPOINT"],
    "PriorityFlags": [*option_codes.PRIORITY_BITS.codes],
    "PrivateData": [*option_codes.PRIVATE_BITS.codes],
    "PrologFlags": [*option_codes.PROLOG_BITS.codes],
    "PropagateResourceLimits": ["NONE", "MEMLOCK,NOFILE"],
    "PropagateResourceLimitsExcept": ["MEMLOCK"],
    "ReconfigFlags": [*option_codes.RECONFIG_BITS.codes],
    "SelectTypeParameters": [
        *option_codes.SELECT_BITS.codes,
        *(f"CR_Core,{flag}" for flag in (*option_codes.SELECT_BITS.codes, "LL_SHARED_GRES", "ENFORCE_BINDING_GRES")),
    ],
    "SrunPortRange": ["60001-63000", "[60001-60100]"],
    "TaskPluginParam": [*option_codes.TASK_BITS.codes, "Cores,Threads"],
    "MpiDefault": ["none", "pmi2"],
}
PLUGINS = {
    "AcctGatherEnergyType": "acct_gather_energy/rapl",
    "AcctGatherProfileType": "acct_gather_profile/hdf5", "AuthAltTypes": "auth/jwt",
    "BurstBufferType": "burst_buffer/lua",
    "CliFilterPlugins": "cli_filter/none", "HashPlugin": "hash/sha3", "JobAcctGatherType": "jobacct_gather/none",
    "JobCompType": "jobcomp/none jobcomp/elasticsearch", "JobContainerType": "job_container/tmpfs",
    "MCSPlugin": "mcs/label", "MetricsType": "metrics/openmetrics", "NamespaceType": "namespace/tmpfs",
    "NodeFeaturesPlugins": "node_features/helpers", "PreemptType": "preempt/qos", "PriorityType": "priority/basic",
    "ProctrackType": "proctrack/linuxproc proctrack/cgroup", "RoutePlugin": "route/topology",
    "SchedulerType": "sched/builtin", "SelectType": "select/cons_res select/linear", "SwitchType": "switch/none",
    "TaskPlugin": "task/none task/cgroup,task/affinity", "TLSType": "tls/none",
    "TopologyPlugin": "topology/none topology/default topology/flat topology/tree topology/block",
}  # fmt: skip
ADDRESS_KEYS = (
    "SlurmctldAddr",
    "AccountingStorageHost",
    "AccountingStoragePort",
    "SlurmdUser",
    "SlurmdPort",
    "PluginDir",
)
"""These keys say where the clients find something, so a wrong value must break them."""
COMMANDS = "sinfo -h && sbatch --test-only --wrap true && srun true && sacct -n && sstat -nj 1.0"


def sample_values(key: Key) -> list[str]:
    """Return the key's flags and plugins, and the first of some arbitrary values that its type allows."""
    values = [*FLAGS.get(key.name, ()), *PLUGINS.get(key.name, "").split()]
    for value in ("/x/y", "100", "yes"):
        with contextlib.suppress(ValueError):
            key.kind.parse(value)
            return [*values, value]
    return values


def generated_files() -> Iterator[tuple[str, str]]:
    """Yield each accepted sample setting and the slurm.conf that clients get for it."""
    machine = replace(detect_machine(), hostname="ctl")
    for key in SLURM_CONF.keys:
        for value in () if key.setting in FIXED_KEYS or key.name in ADDRESS_KEYS else sample_values(key):
            for name in filter(None, (key.name, key.setting)):  # Some keys have another name under [flurm].
                with contextlib.suppress(ConfigError):
                    check_cluster_text(text := set_key(DEFAULT_TEXT, name, value))
                    config = load(None, overrides=HOST, cluster=ClusterConfig(text), machine=machine)
                    yield f"{name}={value}", render_slurm_conf(config)


@thorough_only
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("release", ALL_RELEASES)
def test_clients_work_with_every_accepted_setting(release):
    if reason := skip_reason(release):
        pytest.skip(reason)
    settings = {re.sub(r"(?m)^#.*\n", "", text): setting for setting, text in generated_files()}
    assert len(settings) > 100
    root = chroots.BY_RELEASE[release].ensure() if release in chroots.BY_RELEASE else None
    with Sandbox(root, munged=False) as sandbox:
        sandbox.write(
            f"{CLUSTER_DIR}/flurm.toml", "[flurm]\n" + "".join(f"{k} = '{v}'\n" for k, v in HOST.items()) + NODE
        )
        flurm = f"FLURM_CONF={CLUSTER_DIR}/flurm.toml {PROGRAMS}/flurm"
        started = sandbox.run(f"{flurm} start && {flurm} sbatch --wrap '{flurm} srun sleep 1200'", timeout_s=120)
        assert started.exit == 0, started
        for number, text in enumerate(settings):
            sandbox.write(f"{CLUSTER_DIR}/{number}.conf", text)
        sandbox.write(f"{CLUSTER_DIR}/check", COMMANDS)
        check = f"SLURM_CONF={CLUSTER_DIR}/$n.conf timeout 10 sh {CLUSTER_DIR}/check > {CLUSTER_DIR}/$n.out 2>&1"
        loop = f"for n in $(seq 0 {len(settings) - 1}); do {check} || echo exit $? >> {CLUSTER_DIR}/$n.out; done"
        assert sandbox.run(loop, foreign=root is not None, timeout_s=1100).exit == 0
        problems = {}
        for number, setting in enumerate(settings.values()):
            lines = sandbox.read(f"{CLUSTER_DIR}/{number}.out").splitlines()
            if errors := [line for line in lines if line.startswith("exit ") or "error" in line or "fatal" in line]:
                problems[setting] = errors[0]
    assert problems == {}
