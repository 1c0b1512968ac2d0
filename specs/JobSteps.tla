------------------------------ MODULE JobSteps ------------------------------
(***************************************************************************)
(* The life cycle of jobs with steps in them: every behaviour of           *)
(* JobLifeCycle, and beside it what flurm/core/steps/lifecycle.py and the node  *)
(* daemon make of srun.                                                    *)
(*                                                                         *)
(* A share is <<job, restarts, step, node>>: what one step has of a node,  *)
(* which here is all that its job has there.  srun holds a credential for  *)
(* each of its shares, and may show it at any time, never, or twice.       *)
(***************************************************************************)
EXTENDS Naturals, FiniteSets

CONSTANTS Jobs, Nodes, Wide, Requeueable, MaxRestarts, MaxFaults, Bug,
    MaxSteps    \* of all runs together

VARIABLES job, used, up, flying, procs, ends, seen, misjudged, faults,
    shares,     \* what the cluster believes to be given out
    signed,     \* shares that srun has been given a credential for
    spent,      \* credentials that their node takes no more
    tasks,      \* shares whose tasks run
    over,       \* shares whose tasks have ended, not yet acknowledged
    begun,      \* shares whose tasks have ever run
    twice       \* TRUE once some have been started again
ofSteps == <<shares, signed, spent, tasks, over, begun, twice>>

L == INSTANCE JobLifeCycle
ofJobs == <<job, used, up, flying, procs, ends, seen, misjudged, faults>>
vars == <<ofJobs, ofSteps>>

Init == L!Init /\ shares = {} /\ signed = {} /\ spent = {} /\ tasks = {} /\ over = {} /\ begun = {} /\ twice = FALSE

On(S, j, n) == {s \in S : s[1] = j /\ s[4] = n}
Made == {<<s[1], s[2], s[3]>> : s \in signed}

(* CreateStep: steps are numbered from 0 in each run.                      *)
Create(j, S) ==
    LET id == Cardinality({m \in Made : m[1] = j /\ m[2] = job[j].restarts})
        new == {<<j, job[j].restarts, id, n>> : n \in S} IN
    /\ job[j].state = "RUNNING" /\ S # {} /\ Cardinality(Made) < MaxSteps
    /\ (\A n \in S : On(shares, j, n) = {}) \/ Bug = "two steps get the same resources"
    /\ shares' = shares \cup new /\ signed' = signed \cup new
    /\ UNCHANGED <<spent, tasks, over, begun, twice>>

(* REQUEST_LAUNCH_TASKS reaches a node.                                    *)
Launch(s) ==
    /\ s \notin spent
    /\ spent' = IF Bug = "a credential can be reused" THEN spent ELSE spent \cup {s}
    /\ tasks' = tasks \cup {s} /\ begun' = begun \cup {s} /\ twice' = (twice \/ s \in begun)
    /\ UNCHANGED <<shares, signed, over>>

TasksEnd(s) ==
    /\ tasks' = tasks \ {s} /\ over' = over \cup {s}
    /\ UNCHANGED <<shares, signed, spent, begun, twice>>

(* StepEnded: the report does not say which run it is about.               *)
StepEnded(s) ==
    /\ over' = over \ {s}
    /\ shares' = {t \in shares : <<t[1], t[3], t[4]>> # <<s[1], s[3], s[4]>>}
    /\ UNCHANGED <<signed, spent, tasks, begun, twice>>

(* TerminateJob: the node ends the job's tasks, and revokes what has been  *)
(* signed for it.                                                          *)
Terminate(j, n) ==
    /\ n \in job[j].completing \/ ~up[n]
    /\ tasks' = tasks \ On(tasks, j, n) /\ over' = over \cup On(tasks, j, n)
    /\ spent' = spent \cup On(signed, j, n)
    /\ UNCHANGED <<shares, signed, begun, twice>>

Clean(j, n) ==
    /\ On(tasks, j, n) = {}
    /\ On(over, j, n) = {} \/ Bug = "epilog reported before a step's end"
    /\ On(signed, j, n) \subseteq spent \/ Bug = "a credential outlives its job"

(* What an action of the life cycle means for steps: they go with their    *)
(* job (step_ends.with_job), and no node is free before it is clean.       *)
WithSteps ==
    /\ \A j \in Jobs, n \in Nodes : up'[n] /\ (~up[n] \/ j \in used[n] \ used'[n]) => Clean(j, n)
    /\ shares' = {s \in shares : job'[s[1]].state \in L!Holding \/ Bug = "steps outlive their job"}
    /\ UNCHANGED <<signed, spent, tasks, over, begun, twice>>

ByDaemons == UNCHANGED ofJobs /\ ((\E s \in over : StepEnded(s)) \/ \E j \in Jobs, n \in Nodes : Terminate(j, n))
ByUsers ==
    /\ UNCHANGED ofJobs
    /\ \/ \E j \in Jobs : \E S \in SUBSET job[j].alloc : Create(j, S)
       \/ \E s \in signed : Launch(s)
       \/ \E s \in tasks : TasksEnd(s)
Next == (L!Next /\ WithSteps) \/ ByDaemons \/ ByUsers

Spec == Init /\ [][Next]_vars
LiveSpec == Spec /\ WF_vars(ByDaemons) /\ \A j \in Jobs : SF_vars(L!Due(j) /\ WithSteps)

-----------------------------------------------------------------------------
StepsWithinTheirJob == \A s \in shares : job[s[1]].state \in L!Holding /\ s[4] \in job[s[1]].alloc
NothingOverAllocated == \A s, t \in tasks : s[4] = t[4] /\ up[s[4]] => s = t
StartedOnce == ~twice
(* Tasks run in a step that the cluster knows, or in a job that is ending. *)
TasksAreKnown == \A s \in tasks : up[s[4]] => s \in shares \/ s[4] \in job[s[1]].completing

(* Though no task ever ends by itself, and srun may never launch it.       *)
EveryStepEnds == shares # {} ~> (shares = {} /\ tasks = {})
=============================================================================
