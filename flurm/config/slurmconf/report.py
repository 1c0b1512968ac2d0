"""What will differ under FLURM where a site's files are taken as they are, for `flurm check-config`."""

from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.companions import COMPANIONS, UNREAD
from flurm.config.slurmconf.keys import Grammar, State
from flurm.config.slurmconf.parameters import KEYS, verdict, words_of
from flurm.config.slurmconf.parser import Parsed, Setting, read


class Finding(msgspec.Struct, frozen=True):
    """A key, or a word in its value, that FLURM does not act on: where it stands first, how often, and why nothing
    comes of it."""

    where: str
    key: str
    value: str
    count: int
    state: State
    note: str

    def __str__(self) -> str:
        again = f" (and {self.count - 1} more)" if self.count > 1 else ""
        value = f" = {self.value!r}" if self.value else ""
        return f"{self.where}: {self.key}{value}{again}: {self.note}"


def findings(conf: Parsed, beside: Mapping[Grammar, Parsed]) -> list[Finding]:
    """Return what FLURM does not act on in a slurm.conf and the files beside it, keys that make a difference first,
    each key and each word once."""
    every = [each for grammar, file in {SLURM_CONF: conf, **beside}.items() for each in findings_in(file, grammar)]
    unread = ((Path(conf.path).with_name(name), note) for name, note in UNREAD.items())
    every += [Finding(str(path), "file ignored", "", 1, State.DIFFERS, note) for path, note in unread if path.is_file()]
    return sorted(every, key=lambda each: each.state is State.ACCEPTED)


def findings_in(file: Parsed, grammar: Grammar) -> list[Finding]:
    """Return those of one file."""
    return [each for each in _once(_all(file, grammar)) if each.state is not State.ACTS]


def _once(every: Iterator[Finding]) -> list[Finding]:
    found: dict[str, list[Finding]] = {}
    for each in every:
        found.setdefault(each.key, []).append(each)
    return [msgspec.structs.replace(each[0], count=len(each)) for each in found.values()]


def _all(file: Parsed, grammar: Grammar) -> Iterator[Finding]:
    for setting in file.settings:
        key = grammar.key(setting.key)
        if key is not None and setting.value.lower() not in key.same:
            yield _finding(key.name, setting, setting.value, key.state, key.note)
            yield from _words(setting) if grammar is SLURM_CONF else ()
    for kind, records in file.records.items():
        for record in records:
            for setting in record.settings.values():
                if key := grammar.records[kind].key(setting.key):
                    yield _finding(f"{kind} {key.name}", setting, setting.value, key.state, key.note)


def _words(setting: Setting) -> Iterator[Finding]:
    """What is made of the words in the value of a key that is made of such."""
    for word, row, _ in words_of(setting.key, setting.value) if setting.key in KEYS else ():
        if word.lower() != "none":
            state, note = verdict(setting.key, word, row)
            name, _, value = word.partition("=")
            yield _finding(f"{setting.key} {name}", setting, value, state, note)


def _finding(name: str, setting: Setting, value: str, state: State, note: str) -> Finding:
    return Finding(f"{setting.file}:{setting.line}", name, value, 1, state, note)


def companions_of(path: str) -> dict[Grammar, Parsed]:
    """Read the files that lie beside the slurm.conf at path."""
    folder = Path(path).parent
    return {each: read(str(folder / each.file), each) for each in COMPANIONS if (folder / each.file).is_file()}
