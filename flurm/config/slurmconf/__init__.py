"""The grammar and keys of slurm.conf and its companion files, with FLURM's support for each key.

Start with keys.py, which defines keys and grammars. lexer.py turns text into logical lines, and parser.py turns those
into settings and records. The key tables are in cluster_keys.py, other_keys.py, record_keys.py, parameters.py and
companions.py. `flurm.config.from_slurm` converts the parsed file into FLURM's settings.

The import rules of `flurm.config` apply here too.
"""

from flurm.config.slurmconf.cluster_keys import CLUSTER_KEYS
from flurm.config.slurmconf.keys import Grammar, Key, RecordKind, Support
from flurm.config.slurmconf.lexer import FileReader
from flurm.config.slurmconf.parser import ParsedFile, Record, Setting, parse_file, parse_text
from flurm.config.slurmconf.record_keys import RECORDS

__all__ = [
    "SLURM_CONF",
    "FileReader",
    "Grammar",
    "Key",
    "ParsedFile",
    "Record",
    "RecordKind",
    "Setting",
    "Support",
    "parse_file",
    "parse_slurm_conf",
    "parse_text",
    "read_slurm_conf",
]

SLURM_CONF = Grammar("slurm.conf", CLUSTER_KEYS, RECORDS)


def read_slurm_conf(path: str) -> ParsedFile:
    """Read a slurm.conf and its includes. Errors are collected in the result's `errors`, not raised."""
    return parse_file(path, SLURM_CONF)


def parse_slurm_conf(text: str, path: str = "slurm.conf", files: FileReader | None = None) -> ParsedFile:
    """Parse the text of a slurm.conf. Errors are collected in the result's `errors`, not raised."""
    return parse_text(text, SLURM_CONF, path, files)
