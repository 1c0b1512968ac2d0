"""What sacct, sacctmgr, sreport and sshare have in common."""
