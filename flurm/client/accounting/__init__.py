"""Code shared by sacct, sacctmgr, sreport and sshare. Start reading at `connection.py` and `table.py`.

The import rules of `flurm.client` apply here too.
"""
