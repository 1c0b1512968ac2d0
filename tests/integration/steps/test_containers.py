"""`--container` on flurmd, with Debian's runc."""

import json
import shutil

import pytest

from tests.thorough import thorough_only

pytestmark = [
    pytest.mark.slurm,
    pytest.mark.skipif(not shutil.which("runc"), reason="`make slurm` installs runc"),
    thorough_only,
]
ALICE_ID_MAP = [{"containerID": 0, "hostID": 1001, "size": 1}]
CONFIG = {
    "ociVersion": "1.0.0",
    "root": {"path": "root"},
    "process": {"cwd": "/", "user": {"uid": 0, "gid": 0}, "env": ["OF_IMAGE=yes"]},
    "mounts": [
        {"destination": "/usr", "type": "none", "source": "/usr", "options": ["rbind"]},
        {"destination": "/proc", "type": "proc", "source": "proc"},
        {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"},
    ],
    "linux": {
        "namespaces": [{"type": "mount"}, {"type": "user"}, {"type": "pid"}],
        "uidMappings": ALICE_ID_MAP,
        "gidMappings": ALICE_ID_MAP,
    },
}


@pytest.fixture
def container(site):
    """Create an OCI bundle for alice with the host's programs and a marker file; yield the option for it."""
    site.check_output("mkdir -p box/root; cd box/root; ln -s usr/bin usr/lib usr/lib64 .; echo inside > mark")
    site.write("/mnt/alice/box/config.json", json.dumps(CONFIG), "alice")
    yield "--container /mnt/alice/box"
    site.check_output("rm -f /etc/slurm/oci.conf", "root")


def test_tasks_and_scripts_run_in_the_bundle_without_any_configuration(site, container):
    result = site.try_run(f"echo in | srun {container} -n2 sh -c 'echo $(cat /mark -) $SLURM_PROCID $OF_IMAGE; exit 3'")
    assert (sorted(result.stdout.splitlines()), result.exit) == (["inside in 0 yes", "inside in 1 yes"], 3), result
    assert site.check_output(f"flurm run {container} cat /mark") == "inside\n"


def test_batch_signal_reaches_script_in_container(site, container):
    script = "trap 'echo saved; exit' USR1; echo ready; while sleep 0.1; do :; done"
    job = site.check_output(f'sbatch --parsable -o signalled {container} --wrap "{script}"').strip()
    site.check_output(f"until grep -qs ready signalled; do sleep 0.1; done; scancel -b -s USR1 {job}")
    assert site.try_run(f"flurm wait {job}").exit == 0
    assert site.check_output("cat signalled") == "ready\nsaved\n"


def test_oci_conf_sets_runtime_and_killed_container_is_deleted(site, container):
    conf = """\
RunTimeRun="echo %u %t %r %@ [$OUTSIDE] $(grep -c SIDE= %e); echo %m > own; kill -9 $$"
RunTimeDelete="touch /mnt/alice/deleted.%t"
CreateEnvFile=newline
EnvExclude="^INSIDE="
RunTimeEnvExclude="^OUTSIDE="
IgnoreFileConfigJson=true
"""
    site.write("/etc/slurm/oci.conf", conf)
    result = site.try_run(f"OUTSIDE=1 INSIDE=1 srun {container} /bin/true '$x; y'")
    assert (result.stdout, result.exit) == ("alice 0 /mnt/alice/box /bin/true $x; y [] 1\n", 137), result
    site.check_output("[ -e deleted.0 ] && [ ! -e $(cat own) ]")


def test_ignore_config_json_passes_image_name_unchanged(site, container):
    conf = """\
RunTimeRun="echo %b %r $(grep ^SLURM_CONTAINER= %e)"
RunTimeDelete="echo %b > /mnt/alice/deleted"
CreateEnvFile=newline
IgnoreFileConfigJson=true
"""
    site.write("/etc/slurm/oci.conf", conf)
    image = "docker://debian:12"
    assert site.check_output(f"srun --container {image} true") == f"{image} {image} SLURM_CONTAINER={image}\n"
    site.wait_until(f"grep -qsx {image} deleted")


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("rm box/config.json", "No such file or directory"),
        ("chown root box/config.json; chmod 600 box/config.json", "Permission denied"),
        ("echo [] > box/config.json", "must define root.path and process"),
        ("echo RunTimeStart=x > /etc/slurm/oci.conf", "flurmd needs RunTimeRun in /etc/slurm/oci.conf"),
    ],
)
def test_task_does_not_run_if_container_setup_fails(site, container, fault, message):
    site.check_output(f"cd /mnt/alice; {fault}", "root")
    result = site.try_run(f"srun {container} echo ran")
    assert (result.stdout, result.exit) == ("", 1) and message in result.stderr, result
