/* A libnvidia-ml.so.1 with two GPUs. Each line "PID BYTES PERCENT" of the file TABLE is a process on both. */
#include <stdio.h>

enum { INSUFFICIENT_SIZE = 7, MAX_PROCESSES = 8 };
struct process { unsigned pid; unsigned long long bytes; unsigned instances[2]; };
struct sample { unsigned pid; unsigned long long time; unsigned percent, others[3]; };

static int read_table(unsigned *count, struct process *processes, struct sample *samples)
{
    unsigned pid, percent, room = processes || samples ? *count : MAX_PROCESSES;
    unsigned long long bytes;
    FILE *table = fopen(TABLE, "r");
    for (*count = 0; *count < room && fscanf(table, "%u %llu %u", &pid, &bytes, &percent) == 3; ++*count) {
        if (processes)
            processes[*count] = (struct process){.pid = pid, .bytes = bytes};
        if (samples)
            samples[*count] = (struct sample){.pid = pid, .percent = percent};
    }
    fclose(table);
    return processes || samples ? 0 : INSUFFICIENT_SIZE;
}

int nvmlInitWithFlags(unsigned flags) { return 0; }
int nvmlShutdown(void) { return 0; }
int nvmlDeviceGetCount_v2(unsigned *count) { *count = 2; return 0; }
int nvmlDeviceGetHandleByIndex_v2(unsigned index, void **gpu) { return 0; }

int nvmlDeviceGetComputeRunningProcesses_v3(void *gpu, unsigned *count, struct process *processes)
{
    return read_table(count, processes, NULL);
}

int nvmlDeviceGetProcessUtilization(void *gpu, struct sample *samples, unsigned *count, unsigned long long since)
{
    return read_table(count, NULL, samples);
}
