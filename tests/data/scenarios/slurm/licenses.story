conf Licenses=a:2,b:3

## choice [26.05 thorough]
A = alice: sbatch -L 'a:2|b:2' --wrap 'sleep 60'
wait $A RUNNING
B = alice: sbatch -L 'a:2|b:2' --wrap 'sleep 60'
wait $B RUNNING
C = alice: sbatch -L 'a:2|b:2' --wrap 'sleep 60'
wait $C PENDING Licenses
alice: squeue -h -S i -o '%i %T %W'
alice: scontrol show job | grep -o 'Licenses=.* LicensesAlloc=[^ ]*'
alice: scontrol show licenses
alice: scancel $B
wait $C RUNNING
alice: scontrol show job $C | grep -o 'LicensesAlloc=[^ ]*'
alice: sbatch -L 'a|b,a' --wrap true
alice: sbatch -L 'a:3|b' --wrap true
