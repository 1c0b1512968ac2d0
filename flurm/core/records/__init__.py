"""The cluster's data model: immutable records, the tables and indexes that hold them, and their encoding.

Start with `cluster` (the whole state), then `jobs` and `nodes`. `tables` updates the state and keeps its indexes
consistent.

May import only `flurm.core`, `flurm.util` and `flurm.aliases`.
"""

from flurm.aliases import install_aliases

install_aliases(__name__)
