# --x11 forwarding up to the display's socket, where a fake X server replies to each client.
# One connection for each job: srun 24.11 loses or mixes up later ones, under slurmctld too.
conf PrologFlags=X11
conf ProctrackType=proctrack/pgid
nodes flurmd slurmd

## a_program_reaches_the_display_of_its_user [22.05 24.11]
file alice server
    #!/usr/bin/perl
    use IO::Socket; $server = IO::Socket::INET->new(LocalAddr => "127.0.0.1:6007", Listen => 9, ReuseAddr => 1);
    exit if fork; alarm 60;
    while ($client = $server->accept) { $name = <$client>; print $client "hello $name"; <$client> }
file alice program
    #!/bin/bash
    [ $DISPLAY = localhost:7 ] && exit
    number=${DISPLAY#*:}; exec 3<>/dev/tcp/127.0.0.1/$((6000 + ${number%.*}))
    echo $SLURMD_NODENAME >&3; read greeting <&3; echo $greeting $(xauth list | grep -o 'MIT.*')
alice: ./server >/dev/null 2>&1; xauth -q add localhost:7 . 00112233445566778899aabbccddeeff 2>/dev/null
alice: for i in 0 1; do DISPLAY=localhost:7 salloc -Q -w n[1-2] --x11 srun -N1 -r$i ./program 2>/dev/null; done
alice: DISPLAY=localhost:7 srun -w n2 --x11 ./program 2>/dev/null
alice: DISPLAY=localhost:7 salloc -Q -w n[3-4] --x11=last srun ./program 2>/dev/null
alice: srun --x11 true
