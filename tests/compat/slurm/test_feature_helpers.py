"""Feature changes and --reboot with flurmd on n1 and slurmd on n3. RebootProgram only writes to a file."""

import shutil
import time

import pytest

from tests.support.slurm.flurm_cluster import PROGRAMS, spawn_daemon, start_flurm
from tests.support.slurm.prerequisites import skip_reason
from tests.support.slurm.real_slurmd import (
    kill_slurmd,
    start_real_slurmd,
    submit,
    wait_for_file_text,
    wait_for_job_state,
    wait_for_node_state,
)
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.thorough import thorough_only

pytestmark = [pytest.mark.slurm, thorough_only]

HELPER = '#!/bin/sh\nif [ "$1" ]; then echo "$1" > $0.active; else cat $0.active; fi\n'
CONF = slurm_conf(extra_lines=(f"RebootProgram={CLUSTER_DIR}/stub", "NodeFeaturesPlugins=node_features/helpers"))


@pytest.fixture
def box():
    if reason := skip_reason("22.05") or (None if shutil.which("slurmd") else "slurmd is not installed"):
        pytest.skip(reason)
    with Sandbox() as box:
        box.write(f"{CLUSTER_DIR}/stub", "#!/bin/sh\necho reboot >> $0.calls\n", mode=0o755)
        box.write(f"{CLUSTER_DIR}/helper", HELPER, mode=0o755)
        box.write(f"{CLUSTER_DIR}/helper.active", "a\n")
        yield box


@pytest.mark.keys("NodeFeaturesPlugins")
def test_feature_change_survives_a_controller_crash(box):
    lines = "".join(f"Feature={name} Helper={CLUSTER_DIR}/helper\n" for name in "ab")  # 22.05 takes no list.
    box.write("/etc/slurm/helpers.conf", f"{lines}AllowUserBoot=alice\n")
    daemons = start_flurm(box, CONF, nodes=("n1",))
    start_real_slurmd(box, "n3", CONF)
    for node in ("n1", "n3"):
        wait_for_node_state(box, node, timeout_s=90)
    assert "Invalid feature" in box.run("sbatch -C b --wrap true", "bob").stderr
    job = submit(box, "-C b -w n1,n3", "true")
    wait_for_file_text(box, f"{CLUSTER_DIR}/stub.calls", "reboot\nreboot\n")
    issued_s = time.time()
    kill_slurmd(box, "n3")
    # The sandbox has its own PID namespace.
    for pid in box.run(["pgrep", "-f", f"config {CLUSTER_DIR}/(flurm|n1).toml"]).stdout.split():
        box.run(["kill", "-KILL", pid])
    daemons.controller.wait(30)
    spawn_daemon(box, "flurm")
    wait_for_job_state(box, job, "CONFIGURING", timeout_s=90)
    while time.time() < issued_s + 3:  # Boot times are rounded to seconds.
        time.sleep(0.05)
    box.spawn(["slurmd", "-D", "-b", "-N", "n3"], f"{CLUSTER_DIR}/real-n3.out.log")
    fresh_uptime = ["unshare", "--time", "--fork", f"--boottime=-{int(time.clock_gettime(time.CLOCK_BOOTTIME))}"]
    flurmd = [str(PROGRAMS / "flurmd"), "--foreground", "--config", f"{CLUSTER_DIR}/n1.toml"]
    box.spawn([*fresh_uptime, *flurmd], f"{CLUSTER_DIR}/n1.out.log")
    wait_for_job_state(box, job, "COMPLETED", timeout_s=60)


def test_flurmd_activates_a_rebootless_feature_without_rebooting(box):
    box.write("/etc/slurm/helpers.conf", f"NodeName=n1 Feature=a,b Helper={CLUSTER_DIR}/helper Flags=rebootless\n")
    start_flurm(box, CONF, nodes=("n1",))
    wait_for_node_state(box, "n1", timeout_s=90)
    wait_for_job_state(box, submit(box, "-C b", "true"), "COMPLETED", timeout_s=60)
    assert (box.read(f"{CLUSTER_DIR}/helper.active"), box.read(f"{CLUSTER_DIR}/stub.calls")) == ("b\n", "")
