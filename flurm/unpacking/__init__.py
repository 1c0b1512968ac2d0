"""Putting a code snapshot (`protocol.code_snapshots`) into a job's directory, as the job's user.

`filling` writes the files. The unpacker (`flurm.jobdir.unpack`) calls it with the controllers as the source, and
takes what it can from an `earlier_copy`. For an array, it then saves the snapshot in the `array_cache`, from which the
node's other tasks fill their directories without a program or a request. `cache_files` locates and bounds that cache.
Beside the directory, `submission_files` keeps the job's submission, `watch_records` the last writes of its run,
`verdict_records` the verdict on them, and `earlier_files` what a restore has set aside.
`originals` reads the manifest back, and `received_metrics` tells from it which metrics a job has not written.
"""
