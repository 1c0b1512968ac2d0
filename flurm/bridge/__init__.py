"""Translation between Slurm's wire records and the commands and state of the core.

Start with `requests.py`, which maps every controller RPC to its handler and required permission. `jobs/` and `nodes/`
handle job and node RPCs, `info/` builds info responses, and `replies.py` converts core replies to Slurm responses.

May import `protocol`, `flurm.core`, `flurm.sched`, `flurm.config` and the other lower layers in pyproject.toml, but not
`flurm.accounting`, `flurm.controller` or `actors`.
"""
