"""Generator of docs/reference/flurm-toml.md and docs/reference/slurm-conf.md. Run it with `make reference`.

Each fact about a key has one source:

- Its type, and whether a change needs a restart: its row in `flurm.config.settings` or `flurm.config.slurmconf`.
- Its default: the record in `flurm.config.records`, or its slurm.conf row.
- Its description: `descriptions.toml`, which commands and daemons never load.

The text around the tables is in the two `.md.in` templates.

To support another slurm.conf key, name a `setting` in its row and declare the default in `site_settings.py`, or in
`records.py` and `settings.py` if flurm.toml should have the key too. Read the attribute from `Config`, move the row to
a `Support.SUPPORTED` group, and describe the key. A test fails if no code reads the setting of a supported key.

The import rules of `flurm.config` apply here too.
"""
