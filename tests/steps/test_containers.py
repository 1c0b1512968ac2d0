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
ALICE = [{"containerID": 0, "hostID": 1001, "size": 1}]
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
        "uidMappings": ALICE,
        "gidMappings": ALICE,
    },
}


@pytest.fixture
def box(site):
    """A bundle of alice's that has the machine's programs, and a file of its own."""
    site.does("mkdir -p box/root; cd box/root; ln -s usr/bin usr/lib usr/lib64 .; echo inside > mark")
    site.write("/mnt/alice/box/config.json", json.dumps(CONFIG), "alice")
    yield "--container /mnt/alice/box"
    site.does("rm -f /etc/slurm/oci.conf", "root")


def test_tasks_and_scripts_run_in_the_bundle_without_any_configuration(site, box):
    done = site.tries(f"echo in | srun {box} -n2 sh -c 'echo $(cat /mark -) $SLURM_PROCID $OF_IMAGE; exit 3'")
    assert (sorted(done.stdout.splitlines()), done.exit) == (["inside in 0 yes", "inside in 1 yes"], 3), done
    assert site.does(f"flurm run {box} cat /mark") == "inside\n"


def test_a_signal_for_the_script_reaches_it_in_the_bundle(site, box):
    script = "trap 'echo saved; exit' USR1; echo ready; while sleep 0.1; do :; done"
    job = site.does(f'sbatch --parsable -o signalled {box} --wrap "{script}"').strip()
    site.does(f"until grep -qs ready signalled; do sleep 0.1; done; scancel -b -s USR1 {job}")
    assert site.tries(f"flurm wait {job}").exit == 0
    assert site.does("cat signalled") == "ready\nsaved\n"


def test_oci_conf_says_how_and_a_container_that_was_killed_is_deleted(site, box):
    conf = """\
RunTimeRun="echo %u %t %r %@ [$OUTSIDE] $(grep -c SIDE= %e); echo %m > own; kill -9 $$"
RunTimeDelete="touch /mnt/alice/deleted.%t"
CreateEnvFile=newline
EnvExclude="^INSIDE="
RunTimeEnvExclude="^OUTSIDE="
IgnoreFileConfigJson=true
"""
    site.write("/etc/slurm/oci.conf", conf)
    done = site.tries(f"OUTSIDE=1 INSIDE=1 srun {box} /bin/true '$x; y'")
    assert (done.stdout, done.exit) == ("alice 0 /mnt/alice/box /bin/true $x; y [] 1\n", 137), done
    site.does("[ -e deleted.0 ] && [ ! -e $(cat own) ]")


def test_a_runtime_that_needs_no_config_json_gets_the_image_as_it_was_named(site, box):
    conf = """\
RunTimeRun="echo %b %r $(grep ^SLURM_CONTAINER= %e)"
RunTimeDelete="echo %b > /mnt/alice/deleted"
CreateEnvFile=newline
IgnoreFileConfigJson=true
"""
    site.write("/etc/slurm/oci.conf", conf)
    image = "docker://debian:12"
    assert site.does(f"srun --container {image} true") == f"{image} {image} SLURM_CONTAINER={image}\n"
    site.until(f"grep -qsx {image} deleted")


@pytest.mark.parametrize(
    ("fault", "said"),
    [
        ("rm box/config.json", "No such file or directory"),
        ("chown root box/config.json; chmod 600 box/config.json", "Permission denied"),
        ("echo [] > box/config.json", "must define root.path and process"),
        ("echo RunTimeStart=x > /etc/slurm/oci.conf", "flurmd needs RunTimeRun in /etc/slurm/oci.conf"),
    ],
)
def test_nothing_runs_outside_of_a_container_that_cannot_be_had(site, box, fault, said):
    site.does(f"cd /mnt/alice; {fault}", "root")
    done = site.tries(f"srun {box} echo ran")
    assert (done.stdout, done.exit) == ("", 1) and said in done.stderr, done
