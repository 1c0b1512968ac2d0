"""Tables that map Slurm protocol records to JSON, with one module per subject.

The keys have the same names and meanings as in slurmrestd. Start with jobs.py for a typical table; common.py and
enums.py hold the shared codecs.

The import rules of `flurm.rest` apply here too.
"""
