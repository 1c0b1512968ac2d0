"""A program that saves checkpoints and keeps other files busy, and records each state that its directory has.

    python busy_program.py SEED CLOCK RECORD

It follows the simulated seconds in the first word of the file CLOCK, and acknowledges each in the second word. Between
them it changes its busy files as fast as it can. A state is the content of all files, with the number of rows in place
of the database's bytes. This file imports nothing of FLURM, so that it starts fast.
"""

import mmap
import os
import random
import sqlite3
import sys
import zlib
from pathlib import Path

DATABASE, CHECKPOINT_BYTES, MAP_BYTES = "study.db", 300_000, 40_000


def describe(crcs, rows):
    """Return the state with these files' CRCs by path, and this number of rows."""
    return zlib.crc32(repr((sorted(crcs.items()), rows)).encode())


def read_state(root):
    """Return the state of a directory, after SQLite has recovered its database."""
    files = (path for path in root.rglob("*") if path.is_file() and not path.name.startswith(DATABASE))
    crcs, rows = {str(path.relative_to(root)): zlib.crc32(path.read_bytes()) for path in files}, None
    if (root / DATABASE).exists():
        database = sqlite3.connect(root / DATABASE)
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        (rows,) = database.execute("SELECT count(*) FROM trials").fetchone()
        database.close()
    return describe(crcs, rows)


def has_whole_checkpoint(root):
    """Return whether the checkpoint that a program would load has all of its files, whole and from one epoch."""
    saves = sorted(path for path in (root / "saves").iterdir() if path.suffix != ".tmp" and any(path.iterdir()))
    parts = [path.read_bytes() for path in saves[-1].iterdir()] if saves else []
    return len(parts) == int((root / "parts").read_text()) and set(parts) == {parts[0][:1] * CHECKPOINT_BYTES}


class Program:
    """Every method that changes the directory makes one system call or one store, and then records the state."""

    def __init__(self, seed, clock, record):
        self.rng, self.clock, self.record = random.Random(seed), clock, record
        self.crcs, self.rows, self.epoch, self.busy = {}, None, 0, []
        self.style, self.parts = self.rng.choice(["in place", "renamed", "rotated"]), self.rng.choice([1, 3])
        for name in ("saves", "todo", "done"):
            os.mkdir(name)  # noqa: PTH102
        self.close(self.write(self.create("parts"), b"%d" % self.parts))
        for prepare in (self.open_log, self.open_database, self.map_file, self.fill_queue):
            if self.rng.random() < 0.6:
                self.busy.append(prepare())

    def note(self):
        os.write(self.record, b"%d\n" % describe(self.crcs, self.rows))

    def create(self, path, flags=os.O_WRONLY):
        file = path, os.open(path, flags | os.O_CREAT | os.O_TRUNC)
        self.crcs[path] = 0
        self.note()
        return file

    def write(self, file, data):
        os.write(file[1], data)
        self.crcs[file[0]] = zlib.crc32(data, self.crcs[file[0]])
        self.note()
        return file

    def close(self, file):
        os.close(file[1])

    def rename(self, old, new):
        Path(old).rename(new)
        self.crcs = {
            new + path[len(old) :] if f"{path}/".startswith(f"{old}/") else path: crc for path, crc in self.crcs.items()
        }
        self.note()

    def remove(self, path):
        Path(path).unlink()
        del self.crcs[path]
        self.note()

    def open_log(self):
        log = self.create("train.log", os.O_WRONLY | os.O_APPEND)
        return lambda: self.write(log, b"step %d\n" % self.rng.randrange(999))

    def open_database(self):
        database = sqlite3.connect(DATABASE, isolation_level=None)
        database.execute(f"PRAGMA journal_mode = {self.rng.choice(['wal', 'delete'])}")
        database.executescript("PRAGMA synchronous = off; PRAGMA wal_autocheckpoint = 20; CREATE TABLE trials (value)")
        self.rows = 0

        def insert():
            database.execute("INSERT INTO trials VALUES (?)", (self.rng.randbytes(300),))
            self.rows += 1
            self.note()

        return insert

    def map_file(self):
        file = self.write(self.create("replay.bin", os.O_RDWR), bytes(MAP_BYTES))
        mapped = mmap.mmap(file[1], MAP_BYTES, trackfd=False)
        self.close(file)

        def store():
            mapped[self.rng.randrange(MAP_BYTES)] = self.rng.randrange(256)
            self.crcs["replay.bin"] = zlib.crc32(mapped)
            self.note()

        return store

    def fill_queue(self):
        for number in range(30):
            self.close(self.write(self.create(f"todo/{number}"), b"item %d" % number))

        def move():
            path = self.rng.choice([path for path in self.crcs if path.startswith(("todo", "done"))])
            self.rename(path, ("done" if path.startswith("todo") else "todo") + path[4:])

        return move

    def wait(self, seconds):
        for _ in range(seconds):
            self.clock[1] = now = self.clock[0]
            while self.clock[0] == now:
                if self.busy:
                    self.rng.choice(self.busy)()
                os.sched_yield()

    def save(self, seconds):
        self.epoch += 1
        final = "saves/last" if self.style == "in place" else f"saves/{self.epoch:03}"
        directory = Path(f"{final}.tmp" if self.style == "renamed" else final)
        directory.mkdir(exist_ok=True)
        for part in range(self.parts):
            file = self.write(
                self.create(f"{directory}/{part}.pt"), half := bytes([self.epoch]) * (CHECKPOINT_BYTES // 2)
            )
            self.wait(self.rng.randint(0, seconds))
            self.close(self.write(file, half))
        if self.style == "renamed":
            self.rename(str(directory), final)
        if self.style != "in place" and self.epoch > 2:
            for part in range(self.parts):
                self.remove(f"saves/{self.epoch - 2:03}/{part}.pt")
            Path(f"saves/{self.epoch - 2:03}").rmdir()

    def run(self):
        self.save(0)
        while True:
            self.wait(self.rng.randint(1, 12))
            self.save(self.rng.choice([0, 1, 3]))


if __name__ == "__main__":
    words = memoryview(mmap.mmap(os.open(sys.argv[2], os.O_RDWR), 16)).cast("q")
    Program(int(sys.argv[1]), words, os.open(sys.argv[3], os.O_WRONLY | os.O_CREAT | os.O_APPEND)).run()
