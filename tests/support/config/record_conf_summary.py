"""A script that records how real slurmctld interprets each slurm.conf in tests/data/slurmconf.

    FLURM_ROOTS=... python -m tests.support.config.record_conf_summary [22.05] [24.11]

Each file is installed in a sandbox with the host name and directories that it specifies. slurmctld is started and
queried for its configuration, nodes and partitions. The summaries (see conf_summary.py) are written to
tests/data/slurmconf/<release>.json. The requirements are those of the Slurm sandbox tests.
"""

import contextlib
import json
import re
import subprocess
import sys
from pathlib import Path

from flurm.config.slurmconf import read_slurm_conf
from protocol import messages as wire
from protocol.codec import encode_body
from protocol.constants import MessageType as M
from protocol.hostlist import HostlistError, expand
from tests.support.config import conf_summary
from tests.support.slurm import chroots
from tests.support.slurm.sandbox import Sandbox

_QUERIES = (
    (M.REQUEST_BUILD_INFO, wire.LastUpdate()),
    (M.REQUEST_NODE_INFO, wire.NodeInfoRequest(show_flags=conf_summary.SHOW_ALL)),
    (M.REQUEST_PARTITION_INFO, wire.PartitionInfoRequest(show_flags=conf_summary.SHOW_ALL)),
)
_NAME_SERVICE = "passwd: files\ngroup: files\nhosts: files\n"
_COMPANIONS = {"topology": "topology.conf", "gres": "gres.conf"}
_PROGRAMS = re.compile(r"=\"?(/\S+\.sh|/usr/local/bin/\S+)")
_PATHS = re.compile(r"(?im)^\s*(?:StateSaveLocation|SlurmdSpoolDir|Slurm\w*LogFile|JobCompLoc|\w+PidFile)\s*=\s*(\S+)")

_PREPARE = r"""
rm -rf /var/spool/* /run/slurm*; mkdir -p /var/spool $1; chown -RH "$2" $1
for program in $3; do mkdir -p $(dirname $program); echo '#!/bin/sh' >$program; chmod 755 $program; done
"""
_START = ["bash", "-c", "echo $$ >/mnt/cluster/ctld.pid; exec slurmctld -D -f /etc/slurm/slurm.conf"]
_STOP = "kill -9 $(cat /mnt/cluster/ctld.pid)"
_QUERY_SCRIPT = r"""
import json, os, socket, struct, subprocess, sys, time
port, asked = int(sys.argv[1]), json.loads(sys.argv[2])
def text(data): return struct.pack('>I', len(data) + 1) + data + b'\0'
def link():
    give_up = time.monotonic() + 20
    while True:
        try: return socket.create_connection(('127.0.0.1', port), timeout=10)
        except OSError:
            pid = open('/mnt/cluster/ctld.pid').read().strip() if os.path.exists('/mnt/cluster/ctld.pid') else '1'
            if not os.path.exists('/proc/' + pid) or time.monotonic() > give_up: sys.exit('it is gone')
            time.sleep(0.02)
def ask(number, version, body):
    credential = subprocess.run(['munge', '-n'], capture_output=True, check=True).stdout.strip()
    header = struct.pack('>HHHIHHH', version, 0, number, len(body), 0, 0, 0)
    frame = header + struct.pack('>I', 101) + text(credential) + body
    with link() as opened:
        opened.sendall(struct.pack('>I', len(frame)) + frame)
        data = b''
        while len(data) < 4 or len(data) < 4 + struct.unpack('>I', data[:4])[0]:
            piece = opened.recv(1 << 16)
            if not piece: break
            data += piece
    return data.hex()
print(json.dumps([ask(number, version, bytes.fromhex(body)) for number, version, body in asked]))
"""


class Slurmctld:
    """A real slurmctld of one release in a sandbox, restarted for each file."""

    def __init__(self, release: str) -> None:
        self.version, self.foreign = conf_summary.RELEASES[release], release != "22.05"
        root = chroots.ensure() if self.foreign else None
        self.sandbox = Sandbox(root)
        self.sandbox.write("/mnt/etc/nsswitch.conf", _NAME_SERVICE)
        var = f"{root or ''}/var"  # Paths created here go to an overlay that disappears with the sandbox.
        layers = f"lowerdir={var},upperdir=/mnt/over/upper,workdir=/mnt/over/work"
        self.sandbox.run(f"mkdir -p /mnt/over/upper /mnt/over/work; mount -t overlay -o {layers} overlay {var}")
        self.sandbox.run(f"mount -t tmpfs tmpfs {var}/spool; mount -t tmpfs tmpfs {var}/log")
        self.sandbox.run(f"mount --bind /mnt/etc/nsswitch.conf {root or ''}/etc/nsswitch.conf")
        self.sandbox.run("mkdir -p /mnt/cluster")

    def __enter__(self) -> Slurmctld:
        return self

    def __exit__(self, *_: object) -> None:
        self.sandbox.close()

    def summarize_conf(self, path: Path, host: str) -> conf_summary.ConfSummary:
        """Return slurmctld's summary of a file, or {"refused": log lines} if it does not start."""
        self.install_conf(path, host)
        settings = {key: setting.value for key, setting in read_slurm_conf(str(path)).effective_settings().items()}
        return self._start_and_query(int(settings.get("SlurmctldPort", "6817").partition("-")[0]))

    def install_conf(self, path: Path, host: str) -> None:
        """Install a slurm.conf and create the directories, programs and host names that it refers to."""
        text = self._copy_files(path)
        conf = read_slurm_conf(str(path))
        settings = {key: setting.value for key, setting in conf.effective_settings().items()}
        self._set_host_names(host, conf)
        directories = {str(Path(entry).parent) if "." in Path(entry).name else entry for entry in _PATHS.findall(text)}
        directories |= {"/var/spool", "/var/log"}
        programs = " ".join(dict.fromkeys(_PROGRAMS.findall(text)))
        owner = settings.get("SlurmUser", "root")
        self.sandbox.run(
            ["bash", "-c", _PREPARE, "-", " ".join(sorted(directories)), owner, programs], foreign=self.foreign
        )

    def _start_and_query(self, port: int) -> conf_summary.ConfSummary:
        requests = [
            (int(msg_type), self.version, encode_body(msg_type, body, self.version).hex())
            for msg_type, body in _QUERIES
        ]
        self.sandbox.run("rm -f /mnt/cluster/ctld.pid /mnt/cluster/ctld.log")
        daemon = self.sandbox.spawn(_START, "/mnt/cluster/ctld.log", foreign=self.foreign)
        result = self.sandbox.run(["python3", "-c", _QUERY_SCRIPT, str(port), json.dumps(requests)], timeout_s=60)
        self.sandbox.run(_STOP)
        daemon.wait()
        if result.exit != 0:
            log = self.sandbox.read("/mnt/cluster/ctld.log").splitlines()
            errors = [line for line in log if "fatal" in line or "Parse error" in line or "Parsing error" in line]
            return {"refused": errors or log[-2:] + result.stderr.splitlines()[-2:]}
        return conf_summary.summarize_frames(bytes.fromhex(line) for line in json.loads(result.stdout))

    def _copy_files(self, path: Path) -> str:
        """Copy a slurm.conf and its companions to /etc/slurm, and return its text with that of its includes."""
        text = path.read_bytes().decode()
        self.sandbox.run("rm -rf /etc/slurm/*")
        if self.foreign:
            self.sandbox.write("/etc/slurm/cgroup.conf", "CgroupPlugin=disabled\n")
        self.sandbox.write("/etc/slurm/slurm.conf", text)
        for suffix, name in _COMPANIONS.items():
            if (companion := path.with_suffix(f".{suffix}")).exists():
                self.sandbox.write(f"/etc/slurm/{name}", companion.read_text())
        for included in path.with_suffix(".d").glob("*"):
            self.sandbox.write(f"/etc/slurm/{path.stem}.d/{included.name}", included.read_text())
            text += included.read_text()
        self.sandbox.write("/etc/slurm/jwt.key", "0" * 64, mode=0o600)
        return text

    def _set_host_names(self, host: str, conf: object) -> None:
        names = {host, "localhost"}
        for record in conf.records["NodeName"]:  # type: ignore[attr-defined]
            for text in (record.name.value, record.text("NodeAddr"), record.text("NodeHostname")):
                with contextlib.suppress(HostlistError):
                    names |= set(expand(text))
        for setting in conf.occurrences("SlurmctldHost"):  # type: ignore[attr-defined]
            names.add(setting.value.partition("(")[0])
        rows = [f"127.0.0.1 {' '.join(sorted(names)[i : i + 20])}" for i in range(0, len(names), 20)]
        self.sandbox.write("/mnt/etc/hosts", "\n".join(rows) + "\n")
        self.sandbox.run(["hostname", host])


def record_summaries(release: str) -> dict[str, conf_summary.ConfSummary]:
    """Return slurmctld's summary of every sample file."""
    with Slurmctld(release) as slurmctld:
        summaries = {
            name: slurmctld.summarize_conf(conf_summary.sample_path(name), conf_summary.controller_host(name))
            for name in conf_summary.sample_names()
        }
    baseline = summaries[conf_summary.BASELINE]
    relative = {
        name: summary if "refused" in summary else conf_summary.relative_to_baseline(summary, baseline)
        for name, summary in summaries.items()
    }
    return relative | {conf_summary.BASELINE: baseline}


def main(releases: list[str]) -> None:
    """Record the given releases, or all if none is given."""
    for release in releases or list(conf_summary.RELEASES):
        target = conf_summary.DATA / f"{release}.json"
        target.write_text(json.dumps(record_summaries(release), indent=1, sort_keys=True) + "\n")
        subprocess.run(["ls", "-l", str(target)], check=True)


if __name__ == "__main__":
    main(sys.argv[1:])
