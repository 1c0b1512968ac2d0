"""The compatibility report of `flurm check-config`: settings that FLURM treats differently than Slurm."""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec

from flurm.config.slurmconf import SLURM_CONF
from flurm.config.slurmconf.companions import COMPANIONS, UNSUPPORTED_FILES
from flurm.config.slurmconf.ignored_options import IMPLEMENTED_VALUES
from flurm.config.slurmconf.keys import Grammar, Support
from flurm.config.slurmconf.parameters import OPTION_LIST_KEYS, option_support, split_options
from flurm.config.slurmconf.parser import ParsedFile, Setting, parse_file


class Finding(msgspec.Struct, frozen=True):
    """A Slurm configuration key or option that FLURM ignores or handles differently.

    It has the location of the first occurrence, the number of occurrences and the reason.
    """

    location: str
    key: str
    value: str
    count: int
    state: Support
    note: str

    def __str__(self) -> str:
        """Format the finding as a `flurm check-config` line: `file:line: key = value: note`."""
        repeats = f" (and {self.count - 1} more)" if self.count > 1 else ""
        value = f" = {self.value!r}" if self.value else ""
        return f"{self.location}: {self.key}{value}{repeats}: {self.note}"


def check_compatibility(conf: ParsedFile, companions: Mapping[Grammar, ParsedFile]) -> list[Finding]:
    """Return one finding per unsupported key or option in a slurm.conf and its companion files.

    Settings that change behavior come before those without effect.
    """
    findings = [
        finding
        for grammar, file in {SLURM_CONF: conf, **companions}.items()
        for finding in check_file_compatibility(file, grammar)
    ]
    ignored = ((Path(conf.path).with_name(name), note) for name, note in UNSUPPORTED_FILES.items())
    findings += [
        Finding(str(path), "file ignored", "", 1, Support.DIFFERS, note) for path, note in ignored if path.is_file()
    ]
    return sorted(findings, key=lambda finding: finding.state is Support.NO_EFFECT)


def check_file_compatibility(file: ParsedFile, grammar: Grammar) -> list[Finding]:
    """Return one finding per key or option in a file that FLURM ignores or handles differently."""
    return [
        finding for finding in _deduplicate(_classify_settings(file, grammar)) if finding.state is not Support.SUPPORTED
    ]


def _deduplicate(findings: Iterator[Finding]) -> list[Finding]:
    """Keep the first compatibility finding per configuration key, with the number of occurrences."""
    by_key: dict[str, list[Finding]] = {}
    for entry in findings:
        by_key.setdefault(entry.key, []).append(entry)
    return [msgspec.structs.replace(entry[0], count=len(entry)) for entry in by_key.values()]


def _classify_settings(file: ParsedFile, grammar: Grammar) -> Iterator[Finding]:
    """Yield FLURM's support status for each setting and option in a Slurm configuration file.

    Values for which FLURM is known to behave like Slurm are skipped.
    """
    for setting in file.settings:
        key = grammar.key(setting.key)
        if key is not None and setting.value.lower() not in key.compatible:
            yield _make_finding(key.name, setting, setting.value, key.state, key.note)
            yield from _classify_options(setting) if grammar is SLURM_CONF else ()
    for kind, records in file.records.items():
        for record in records:
            for setting in record.settings.values():
                if key := grammar.records[kind].key(setting.key):
                    yield _make_finding(f"{kind} {key.name}", setting, setting.value, key.state, key.note)


def _classify_options(setting: Setting) -> Iterator[Finding]:
    """Yield FLURM's support status for each option in a slurm.conf list such as SchedulerParameters."""
    if setting.key in IMPLEMENTED_VALUES:
        pattern, note = IMPLEMENTED_VALUES[setting.key]
        for value in filter(None, map(str.strip, setting.value.split(","))):
            if not re.fullmatch(pattern, value, re.IGNORECASE):
                yield _make_finding(f"{setting.key} {value}", setting, "", Support.DIFFERS, note)
    for option, row, _ in split_options(setting.key, setting.value) if setting.key in OPTION_LIST_KEYS else ():
        if option.lower() != "none":
            state, note = option_support(setting.key, option, row)
            name, _, value = option.partition("=")
            yield _make_finding(f"{setting.key} {name}", setting, value, state, note)


def _make_finding(name: str, setting: Setting, value: str, state: Support, note: str) -> Finding:
    """Build the `flurm check-config` finding for one use of a key or option, located at `setting`."""
    return Finding(f"{setting.file}:{setting.line}", name, value, 1, state, note)


def read_companion_files(path: str) -> dict[Grammar, ParsedFile]:
    """Parse gres.conf, topology.conf and the other known files found next to the slurm.conf at `path`."""
    directory = Path(path).parent
    return {
        grammar: parse_file(str(directory / grammar.file), grammar)
        for grammar in COMPANIONS
        if (directory / grammar.file).is_file()
    }
