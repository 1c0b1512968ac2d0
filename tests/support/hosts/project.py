"""A directory with a training script on a `Host`."""

import textwrap

LINK_PYTHON = "ln -sf /usr/bin/python3 /usr/local/bin/python"
"""Gives a host the command `python`, which the manual uses and Debian lacks."""


class Project:
    """A user's directory on one host."""

    def __init__(self, host, name, user="alice"):
        self.host, self.user, self.path = host, user, f"/mnt/{user}/{name}"
        host.check(f"mkdir {self.path}", user)
        self.write("train.py", "print('version 1')")

    def write(self, name, text):
        self.check(f"mkdir -p $(dirname {name}); cat > {name} <<'END'\n{textwrap.dedent(text).strip()}\nEND")

    def run(self, command):
        return self.host.run(f"cd {self.path}; {command}", self.user)

    def check(self, command):
        return self.host.check(f"cd {self.path}; {command}", self.user)

    def submit(self, arguments):
        return self.check(f"flurm submit --parsable {arguments}").strip()
