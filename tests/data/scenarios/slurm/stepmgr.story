# Step management on the nodes (stepmgr), and steps without an attached srun.
conf SlurmctldParameters=enable_stepmgr
conf PrologFlags=Contain
nodes flurmd slurmd

## steps_run_as_ever [24.11 26.05]
alice: salloc -Q -w n[1-2] sh -c 'srun -l printenv SLURMD_NODENAME SLURM_STEP_ID | sort; scontrol show job $SLURM_JOB_ID | grep "^ *StepMgr"'
A = alice: sbatch -W -N2 -o out --wrap 'srun echo in a script'
alice: cat out

## unattended [26.05]
A = alice: salloc --no-shell -w n[1-2] 2>&1 | grep Granted
alice: srun --jobid=$A --async -l -o first.%t sh -c 'until [ -e go ]; do sleep 0.05; done; echo $SLURMD_NODENAME'
alice: srun --jobid=$A --async --parsable touch never
alice: echo read > in; SEEN=yes srun --jobid=$A --async -N1 -n1 -i in sh -c 'echo $(cat) $SEEN $SLURM_STEP_ID $SLURM_NTASKS >&2'
alice: srun --jobid=$A --async -n9 true
bob: srun --jobid=$A --async true 2>/dev/null
alice: scancel $A.1; sleep 1; touch go
until read in alice: cat slurm-*
alice: grep . first.* slurm-*; ls never
