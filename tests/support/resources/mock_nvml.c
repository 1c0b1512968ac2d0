/* A stand-in for libnvidia-ml.so.1. Each line "PID BYTES PERCENT" of the file "processes.INDEX", or else "processes",
 * is a compute process. Graphics processes are in "graphics.INDEX". */
#include "mock_gpus.h"

enum { NOT_SUPPORTED = 3, NOT_FOUND = 6, INSUFFICIENT_SIZE = 7, MAX_PROCESSES = 8 };
struct pci { char legacy[16]; unsigned domain, bus, device, ids[2]; char address[32]; };
struct process { unsigned pid; unsigned long long bytes; unsigned instances[2]; };
struct sample { unsigned pid; unsigned long long time; unsigned percent, others[3]; };
struct field { unsigned id, scope; long long times[2]; unsigned type, status, value; };
static struct gpu instances[2];

int nvmlInitWithFlags(unsigned flags) { MAY_FAIL(NULL); read_gpus(); return 0; }
int nvmlShutdown(void) { return 0; }
const char *nvmlErrorString(int status) { return "mock error"; }
int nvmlDeviceGetCount_v2(unsigned *count) { MAY_FAIL(NULL); *count = gpu_count; return 0; }

static int open_gpu(struct gpu *gpu, struct gpu **handle) { *handle = gpu; return status_of("open", gpu); }
int nvmlDeviceGetHandleByIndex_v2(unsigned index, struct gpu **handle) { return open_gpu(&gpus[index], handle); }

int nvmlDeviceGetHandleByPciBusId_v2(const char *address, struct gpu **handle)
{
    MAY_FAIL(NULL);
    for (struct gpu *gpu = gpus; gpu < gpus + gpu_count; gpu++)
        if (gpu->bus == strtoul(address + 5, NULL, 16))
            return open_gpu(gpu, handle);
    return NOT_FOUND;
}

int nvmlDeviceGetHandleByUUID(const char *uuid, struct gpu **handle)
{
    for (struct gpu *gpu = gpus; gpu < gpus + gpu_count; gpu++)
        if (!strcmp(gpu->uuid, uuid))
            return open_gpu(gpu, handle);
    return NOT_FOUND;
}

int nvmlDeviceGetPciInfo_v3(struct gpu *gpu, struct pci *pci) { MAY_FAIL(gpu); pci->bus = gpu->bus; return 0; }
int nvmlDeviceGetMinorNumber(struct gpu *gpu, unsigned *minor) { MAY_FAIL(gpu); *minor = gpu->minor; return 0; }
int nvmlDeviceGetName(struct gpu *gpu, char *text, unsigned size) { MAY_FAIL(gpu); strcpy(text, gpu->model); return 0; }
int nvmlDeviceGetUUID(struct gpu *gpu, char *text, unsigned size) { MAY_FAIL(gpu); strcpy(text, gpu->uuid); return 0; }

/* With "nvlink", a GPU has two links to its neighbor and one to the GPU four buses away. */
int nvmlDeviceGetNvLinkState(struct gpu *gpu, unsigned link, unsigned *is_active)
{
    *is_active = link < 3;
    return setting("nvlink", gpu) ? 0 : NOT_SUPPORTED;
}

int nvmlDeviceGetNvLinkRemotePciInfo_v2(struct gpu *gpu, unsigned link, struct pci *pci)
{
    pci->bus = gpu->bus ^ (link < 2 ? 1 : 4);
    return 0;
}

/* With "mig", a GPU has two instances. */
int nvmlDeviceGetMigMode(struct gpu *gpu, unsigned *mode, unsigned *pending) { *mode = setting("mig", gpu); return 0; }
int nvmlDeviceGetMaxMigDeviceCount(struct gpu *gpu, unsigned *count) { *count = 7; return 0; }
int nvmlDeviceGetGpuInstanceId(struct gpu *instance, unsigned *id) { *id = instance - instances + 1; return 0; }
int nvmlDeviceGetComputeInstanceId(struct gpu *instance, unsigned *id) { *id = 0; return 0; }

int nvmlDeviceGetMigDeviceHandleByIndex(struct gpu *gpu, unsigned index, struct gpu **handle)
{
    if (index > 1)
        return NOT_FOUND;
    *handle = &instances[index];
    sprintf(instances[index].uuid, "MIG-%u", index + 1);
    strcpy(instances[index].model, "NVIDIA A100 MIG 3g.20gb");
    return 0;
}

int nvmlDeviceGetTotalEccErrors(struct gpu *gpu, int kind, int counter, unsigned long long *count)
{
    MAY_FAIL(gpu);
    *count = setting("ecc", gpu);
    return 0;
}

int nvmlDeviceGetRemappedRows(struct gpu *gpu, unsigned *a, unsigned *b, unsigned *pending, unsigned *has_failed)
{
    MAY_FAIL(gpu);
    *has_failed = setting("remapping_failed", gpu);
    return 0;
}

int nvmlDeviceGetFieldValues(struct gpu *gpu, int count, struct field *fields)
{
    MAY_FAIL(gpu);
    fields->status = fields->id == 230 ? 0 : NOT_SUPPORTED;
    fields->value = setting("recovery_action", gpu);
    return 0;
}

static int read_table(const char *name, struct gpu *gpu, unsigned *count, struct process *processes, struct sample *samples)
{
    unsigned pid, percent, room = processes || samples ? *count : MAX_PROCESSES;
    unsigned long long bytes;
    FILE *table = open_own_state(name, gpu);
    for (*count = 0; table && *count < room && fscanf(table, "%u %llu %u", &pid, &bytes, &percent) == 3; ++*count) {
        if (processes)
            processes[*count] = (struct process){.pid = pid, .bytes = bytes};
        if (samples)
            samples[*count] = (struct sample){.pid = pid, .percent = percent};
    }
    if (table)
        fclose(table);
    return processes || samples ? 0 : INSUFFICIENT_SIZE;
}

int nvmlDeviceGetComputeRunningProcesses_v3(struct gpu *gpu, unsigned *count, struct process *processes)
{
    MAY_FAIL(gpu);
    return read_table("processes", gpu, count, processes, NULL);
}

int nvmlDeviceGetProcessUtilization(struct gpu *gpu, struct sample *samples, unsigned *count, unsigned long long since)
{
    MAY_FAIL(gpu);
    return read_table("processes", gpu, count, NULL, samples);
}

int nvmlDeviceGetGraphicsRunningProcesses_v3(struct gpu *gpu, unsigned *count, struct process *processes)
{
    return read_table("graphics", gpu, count, processes, NULL);
}

int nvmlDeviceGetUtilizationRates(struct gpu *gpu, unsigned rates[2])
{
    MAY_FAIL(gpu);
    rates[0] = setting("utilization", gpu);
    return 0;
}

/* With "burst", the driver's buffer has one reading of that many percent. */
int nvmlDeviceGetSamples(struct gpu *gpu, int kind, unsigned long long since, int *type, unsigned *count,
                         unsigned long long (*samples)[2])
{
    *count = 1;
    if (samples)
        samples[0][1] = setting("burst", gpu);
    return setting("burst", gpu) ? 0 : NOT_FOUND;
}

int nvmlDeviceGetMemoryInfo(struct gpu *gpu, unsigned long long bytes[3])
{
    MAY_FAIL(gpu);
    bytes[0] = 40ULL << 30;
    bytes[2] = (unsigned long long)setting("memory_mib", gpu) << 20;
    return 0;
}
